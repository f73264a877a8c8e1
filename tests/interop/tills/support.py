"""Assertions, waiting and subprocesses for the suite."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Callable, Sequence
from itertools import zip_longest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
# How long a condition may take. It is generous, because it only matters when the suite fails.
DEADLINE_SECONDS = 120


class Failure(Exception):
    """A check has failed."""


def check(condition: bool, text: str) -> None:
    if not condition:
        raise Failure(text)


def check_equal(what: str, found: Sequence[object], expected: Sequence[object]) -> None:
    """Compare two long lists, and report their first difference."""
    for index, (left, right) in enumerate(zip_longest(found, expected)):
        check(left == right, f"{what}: entry {index} of {len(found)} is {left!r} instead of {right!r}")


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        check(time.monotonic() < deadline, f"timed out waiting for {what}")
        time.sleep(0.05)


def environment(**added: str) -> dict[str, str]:
    """Return an environment that points neither at another gateway nor at the checkout's modules."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("MQ", "PYTHON"))}
    return {**kept, "MQE_SYSTEM_CONFIG": "", "PYTHONDONTWRITEBYTECODE": "1", **added}


def run(
    command: Sequence[str | Path], folder: Path, stdin: str = "", *, may_fail: bool = False, **variables: str
) -> str:
    """Run a command that must succeed unless `may_fail` is set, and return its output."""
    done = subprocess.run(
        command,
        cwd=folder,
        env=environment(**variables),
        input=stdin,
        capture_output=True,
        encoding="utf-8",
        timeout=5 * DEADLINE_SECONDS,
        check=False,
    )
    check(
        may_fail or done.returncode == 0, f"{' '.join(map(str, command))} failed:\n{done.stdout}{done.stderr}"
    )
    return done.stdout
