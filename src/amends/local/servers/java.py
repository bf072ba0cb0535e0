"""Finds Java and Maven, and downloads them if they are missing or unusable."""

from __future__ import annotations

import os
import re
import shutil
import ssl
import subprocess
import sys
import warnings
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path

from amends.local.errors import ServerUnavailable
from amends.local.servers.downloads import Download, cache_folder, download_program, without_credentials

JAVA_VERSION_MIN = 17
TOOL_TIMEOUT_S = 900
JDK = Download(
    "Java and Maven",
    ("openjdk==25.0.2", "maven==3.9.16"),
    f"install Java {JAVA_VERSION_MIN} and Maven, or use an existing broker with --kafka HOST:PORT",
)


def find_java(*, downloaded: bool = False) -> Path:
    """Return an installed `java` that can run Kafka, or else the downloaded one. Raises ServerUnavailable."""
    return (None if downloaded else find_installed_java()) or download_program(JDK, "bin/java").resolve()


def find_installed_java() -> Path | None:
    """Return the `java` of JAVA_HOME or the PATH, if it works and is new enough."""
    home = os.environ.get("JAVA_HOME")
    for java in (home and shutil.which("java", path=Path(home, "bin")), shutil.which("java")):
        # Without a JDK, macOS has a stub there that opens a dialog.
        if not java or (sys.platform == "darwin" and java == "/usr/bin/java" and not _ask("/usr/libexec/java_home")):
            continue
        properties = _ask(java, "-XshowSettings:properties", "-version")
        version = re.search(r"java\.specification\.version = (\d+)", properties)
        real_home = re.search(r"java\.home = (.+)", properties)  # `java` may be a version manager's script
        if version and real_home and int(version[1]) >= JAVA_VERSION_MIN:
            return Path(real_home[1], "bin", "java")
    return None


def java_environment() -> dict[str, str]:
    """Return the environment for Java, which cannot open non-ASCII paths on Linux without a UTF-8 locale."""
    return {**os.environ, **({"LC_ALL": "C.UTF-8"} if sys.platform == "linux" else {})}


def run_maven(arguments: Sequence[str], folder: Path, failure: str, *, downloaded: bool = False) -> None:
    """Run the installed Maven, or else the downloaded one, in a scratch folder. Raises ServerUnavailable."""
    maven = None if downloaded else shutil.which("mvn")
    options = os.environ.get("MAVEN_OPTS", "")
    if maven is None:
        maven = str(download_program(JDK, "bin/mvn"))
        arguments = [f"-Dmaven.repo.local={cache_folder() / 'maven-repository'}", *arguments]
    if (java := None if downloaded else find_installed_java()) is None:
        java = find_java(downloaded=True)
        if "trustStore" not in options + os.environ.get("JAVA_TOOL_OPTIONS", ""):
            options += _write_trust_store(folder)
    variables = {"JAVA_HOME": str(java.parents[1]), "MAVEN_OPTS": options}
    try:
        with _show_activity("Maven is downloading"):
            run_tool([maven, "-q", "-B", "-U", *arguments], folder, failure, variables)
    except ServerUnavailable as failed:
        advice = "Check the network and try again. Maven reads its proxy and mirrors from ~/.m2/settings.xml."
        raise ServerUnavailable(f"{failed}\n{advice}") from failed


def run_tool(command: Sequence[str], folder: Path, failure: str, variables: Mapping[str, str] | None = None) -> None:
    """Run a Java program to its end. Raises ServerUnavailable with `failure` and the program's first lines."""
    environment = {**java_environment(), **(variables or {})}
    try:
        done = subprocess.run(
            command, cwd=folder, env=environment, capture_output=True, timeout=TOOL_TIMEOUT_S, check=False
        )
    except subprocess.TimeoutExpired as late:
        raise ServerUnavailable(f"{failure}: it did not finish in {TOOL_TIMEOUT_S} s") from late
    except OSError as error:
        raise ServerUnavailable(f"{failure}: {error}") from error
    if done.returncode != 0:
        output = re.sub(r"\x1b\[\d*m", "", (done.stdout + done.stderr).decode(errors="replace"))
        lines = output.partition("-> [Help")[0].strip().splitlines()[:8]  # Maven's general advice follows its error
        raise ServerUnavailable(f"{failure} (exit code {done.returncode}):\n" + without_credentials("\n".join(lines)))


def _show_activity(text: str) -> AbstractContextManager[object]:
    """Show a spinner on a terminal. Maven does not know in advance how much it will download."""
    if not sys.stderr.isatty():
        return nullcontext()
    from rich.console import Console

    return Console(stderr=True).status(text)


def _ask(*command: str) -> str:
    """Return a command's output, or "" if it fails."""
    try:
        done = subprocess.run(command, env=java_environment(), capture_output=True, timeout=60, check=True)
    except (OSError, subprocess.SubprocessError):
        return ""
    return os.fsdecode(done.stdout + done.stderr)


def _write_trust_store(folder: Path) -> str:
    """Write the certificate authorities that Python trusts, and return the options that make Java use them.

    The downloaded Java has its own list, which lacks the authority of a company's proxy or mirror.
    """
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import NoEncryption, pkcs12

    trusted = []
    for number, encoded in enumerate(ssl.create_default_context().get_ca_certs(binary_form=True)):
        try:
            with warnings.catch_warnings(action="ignore"):  # some old root certificates break today's rules
                trusted.append(pkcs12.PKCS12Certificate(x509.load_der_x509_certificate(encoded), b"%d" % number))
        except ValueError:
            continue
    if not trusted:
        return ""
    (folder / "trusted.p12").write_bytes(pkcs12.serialize_java_truststore(trusted, NoEncryption()))
    return " -Djavax.net.ssl.trustStore=trusted.p12"  # relative, because Maven splits its options at spaces
