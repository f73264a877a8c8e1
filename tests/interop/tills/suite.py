"""Runs the till of one language against a real gateway, through kills, proxies, and network and disk faults.

The seed fixes the random choices, but not the timing of the processes. With MQE_KEEP=1, the directory of a
failed run is kept.
"""

from __future__ import annotations

import argparse
import os
import shutil
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import crashes
import downloads
import http_cases
import local_faults
import packages
import proxy_cases
from gateway_process import Gateway
from proxy_servers import nginx, tinyproxy
from support import ROOT, Failure, check, run
from till_process import Till

GUIDE = ROOT / "gateway/docs/guide/device-libraries.md"
CONCURRENT_CASES = 6


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--gateway", required=True, type=Path, help="the mqe-gateway program")
    parser.add_argument("--language", required=True, choices=list(packages.EXAMPLES))
    parser.add_argument("--rust-till", type=Path, help="the built example `till` of mqe-device")
    parser.add_argument("--full", action="store_true", help="1,000 requests, 200 + 10 kills")
    parser.add_argument(
        "--seed", type=int, default=os.environ.get("MQE_SEED", "1"), help="default: MQE_SEED or 1"
    )
    arguments = parser.parse_args()
    if arguments.language == "rust" and arguments.rust_till is None:
        parser.error("--language rust needs --rust-till")
    return arguments


def check_guide(language: str) -> None:
    example = packages.EXAMPLES[language]
    source = example.read_text(encoding="utf-8")
    check(len(source.splitlines()) < 30, f"{example.name} must have fewer than 30 lines")
    is_shown = f"```{language}\n{source}```\n" in GUIDE.read_text(encoding="utf-8")
    check(is_shown, f"{GUIDE.name} differs from {example.name}; copy the file into the page")


def install(arguments: argparse.Namespace, folder: Path) -> packages.Program:
    folder.mkdir()
    if arguments.language == "python":
        return packages.install_python(folder)
    if arguments.language == "java":
        return packages.install_java(folder)
    return packages.install_rust(arguments.rust_till.resolve())


def run_with_proxies(program: packages.Program, gateway_program: Path, folder: Path) -> None:
    """Run the cases concurrently, each with its own gateway, because they mostly wait for a back-off."""

    def run_case(case: Callable[[Till, Gateway], None], forward_proxy: int | None) -> None:
        name = f"{case.__name__}-{'tinyproxy' if forward_proxy else 'nginx'}"
        try:
            with ExitStack() as stack:
                gateway = stack.enter_context(Gateway(gateway_program, folder / name))
                port = stack.enter_context(nginx(gateway, is_http=program.is_http))
                till = stack.enter_context(
                    Till(program, gateway, "SHOP1", nginx=port, forward_proxy=forward_proxy)
                )
                case(till, gateway)
                gateway.check_no_dead_letters()
        except Failure as failure:
            raise Failure(f"{name}: {failure}") from failure
        print(f"ok: {name}", flush=True)

    login = program.proxy_login
    with tinyproxy(folder / "tinyproxy", login) as port, ThreadPoolExecutor(CONCURRENT_CASES) as pool:
        runs = [pool.submit(run_case, case, None) for case in local_faults.CASES]
        runs += [pool.submit(run_case, case, proxy) for case in proxy_cases.CASES for proxy in (port, None)]
        for finished in runs:
            finished.result()


def run_scenarios(arguments: argparse.Namespace, folder: Path) -> None:
    gateway_program = arguments.gateway.resolve()
    program = install(arguments, folder / "installed")
    run_with_proxies(program, gateway_program, folder)
    counts = crashes.FULL if arguments.full else crashes.SHORT
    with Gateway(gateway_program, folder / "plain") as gateway:
        print("ok:", crashes.survives_crashes(program, gateway, counts, arguments.seed), flush=True)
        downloads.long_message_resumes(program, gateway)
        print("ok: long_message_resumes", flush=True)
        if not program.is_http:
            return
        for case in (
            http_cases.outbox_survives_full_queue_and_wrong_token,
            http_cases.refused_put_is_kept,
            http_cases.copy_of_running_till_is_detected,
        ):
            case(program, gateway)
            print("ok:", case.__name__, flush=True)
    with Gateway(gateway_program, folder / "tls", tls=True) as gateway:
        http_cases.tls_needs_trusted_ca(program, gateway)
        print("ok: tls_needs_trusted_ca", flush=True)
    if arguments.language == "python":
        script = Path(__file__).resolve().with_name("python_api.py")
        run([program.command[0], script, gateway_program, folder / "api"], folder)
        print("ok:", script.name)


def main() -> int:
    arguments = parse_arguments()
    folder = Path(tempfile.mkdtemp(prefix="tills-"))
    keep = False
    try:
        check_guide(arguments.language)
        run_scenarios(arguments, folder)
    except Failure as failure:
        keep = os.environ.get("MQE_KEEP") == "1"
        print(f"{arguments.language}, seed {arguments.seed}, in {folder}: {failure}", file=sys.stderr)
        return 1
    finally:
        if not keep:
            shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
