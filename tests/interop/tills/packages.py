"""Builds each library, and installs it with its till outside the checkout."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from support import ROOT, check, run

CLIENTS = ROOT / "gateway/clients"
EXAMPLES = {
    "python": CLIENTS / "python/examples/till.py",
    "java": CLIENTS / "java/examples/Till.java",
    "rust": ROOT / "gateway/crates/mqe-device/examples/till.rs",
}
# Debian's pip, setuptools and wheel build the package without a network.
SYSTEM_PIP = ["/usr/bin/python3", "-m", "pip", "--quiet", "--disable-pip-version-check"]
QUICK_START = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
BUILD_OUTPUTS = shutil.ignore_patterns("target", "build", "dist", "*.egg-info", "__pycache__")


@dataclass(frozen=True)
class Program:
    """An installed till. `trust` returns the environment in which an HTTP till trusts a CA."""

    command: list[str]
    is_http: bool
    trust: Callable[[Path], dict[str, str]] = lambda ca: {}
    proxy_login: tuple[str, str] | None = ("till", "secret")
    """The user and password for a forward proxy, if the library takes them in its URL."""


def install_python(folder: Path) -> Program:
    source = shutil.copytree(CLIENTS / "python", folder / "source", ignore=BUILD_OUTPUTS)
    run([*SYSTEM_PIP, "wheel", "--no-index", "--no-build-isolation", "--no-deps", source], folder)
    shutil.rmtree(source)
    (wheel,) = folder.glob("mqe_device-*-py3-none-any.whl")
    python = folder / "venv/bin/python"
    # Debian's pip does not run on a later Python, so the environment gets its own.
    run([sys.executable, "-m", "venv", "venv"], folder)
    run([python, "-m", "pip", "--quiet", "install", "--no-index", wheel], folder)
    check(any(folder.glob("venv/lib/*/site-packages/mqe_device/py.typed")), "the wheel lacks py.typed")
    till = shutil.copy(EXAMPLES["python"], folder)
    return Program([str(python), str(till)], is_http=True, trust=lambda ca: {"SSL_CERT_FILE": str(ca)})


def install_java(folder: Path) -> Program:
    source = shutil.copytree(CLIENTS / "java", folder / "source", ignore=BUILD_OUTPUTS)
    driver = [
        "dependency:copy-dependencies",
        "-DincludeArtifactIds=sqlite-jdbc",
        f"-DoutputDirectory={folder}",
    ]
    # `.ci/clients` runs the unit tests.
    maven_options = " ".join([os.environ.get("MAVEN_OPTS", ""), *QUICK_START])
    run(["mvn", "-q", "-B", "-Dmaven.test.skip", "package", *driver], source, MAVEN_OPTS=maven_options)
    (jar,) = source.glob("target/mqe-device-*.jar")
    shutil.copy(jar, folder)
    shutil.rmtree(source)
    shutil.copy(EXAMPLES["java"], folder)
    classpath = ":".join(map(str, [folder, *folder.glob("*.jar")]))
    run(["javac", *(f"-J{option}" for option in QUICK_START), "-cp", classpath, "Till.java"], folder)

    def trust(ca: Path) -> dict[str, str]:
        store = ca.with_suffix(".p12")
        run(
            ["keytool", "-importcert", "-noprompt", "-file", ca, "-keystore", store, "-storepass", "public"],
            folder,
        )
        options = f"-Djavax.net.ssl.trustStore={store} -Djavax.net.ssl.trustStorePassword=public"
        return {"JDK_JAVA_OPTIONS": options}

    # A killed JVM leaves its temporary files behind, among them a copy of SQLite.
    options = [*QUICK_START, "-XX:-UsePerfData", f"-Djava.io.tmpdir={folder}"]
    return Program(["java", *options, "-cp", classpath, "Till"], is_http=True, trust=trust, proxy_login=None)


def install_rust(built: Path) -> Program:
    return Program([str(built)], is_http=False)
