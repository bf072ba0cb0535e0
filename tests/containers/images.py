"""Builds the amends image, and pulls or substitutes the images that it and the compose file need.

If no image registry is reachable, substitutes with the same names are built from `stand_ins/`: Debian from debootstrap,
with Debian's Python, Redis and Java, and the Apache Kafka jars.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path

from tests.containers.compose_file import is_ours, services
from tests.containers.engine import Docker, ran

from amends.local.supervision.child_process import make_folder, remove_folder

ROOT = Path(__file__).parents[2]
STAND_INS = Path(__file__).parent / "stand_ins"
DEBIAN = "debian:trixie-slim"
PULL_S = 600
OURS = {"amends": "amends:test-docker", "examples": "amends-examples:test-docker"}
"""The test uses its own tags, so that it does not replace a developer's images."""


def base_images() -> dict[str, str]:
    """Return the third-party images of the Dockerfile and the compose file, keyed by their folder in `stand_ins/`."""
    base = re.search(r"^ARG PYTHON=(\S+)$", (ROOT / "Dockerfile").read_text("utf-8"), re.MULTILINE)
    assert base is not None
    named = {name: str(service["image"]) for name, service in services().items() if not is_ours(service)}
    return {"python": base[1], **named}


def have_images(docker: Docker) -> list[str]:
    """Pull or build each missing base image, and return those for which a substitute was built."""
    made = []
    for name, image in base_images().items():
        if docker.has_image(image) or _pulled(docker, image):
            continue
        _debian(docker)
        _stand_in(docker, name, image)
        made.append(image)
    return made


def build_ours(docker: Docker) -> None:
    """Build the images of the Dockerfile, with this machine's package index."""
    folder = make_folder("pip")
    try:
        secrets = [f"--secret=id={name},src={path}" for name, path in _index(folder).items()]
        for target, tag in OURS.items():
            docker.run("build", "--network=host", *secrets, "--target", target, "--tag", tag, str(ROOT))
    finally:
        remove_folder(folder)


def _pulled(docker: Docker, image: str) -> bool:
    try:
        return docker.run("pull", "--quiet", image, check=False, timeout_s=PULL_S).returncode == 0
    except subprocess.TimeoutExpired:
        return False


def _debian(docker: Docker) -> None:
    if docker.has_image(DEBIAN):
        return
    if shutil.which("debootstrap") is None or os.geteuid() != 0:
        raise RuntimeError(f"{DEBIAN} could not be pulled, and building it needs root and debootstrap")
    folder = make_folder("debian")
    try:
        ran(["debootstrap", "--variant=minbase", "trixie", str(folder / "root")], os.environ)
        for left in ("var/cache/apt/archives", "var/lib/apt/lists"):
            shutil.rmtree(folder / "root" / left)
            (folder / "root" / left / "partial").mkdir(parents=True)
        ran(["tar", "-C", str(folder / "root"), "-c", "-f", str(folder / "debian.tar"), "."], os.environ)
        docker.run("import", str(folder / "debian.tar"), DEBIAN)
    finally:
        remove_folder(folder)


def _stand_in(docker: Docker, name: str, image: str) -> None:
    folder = make_folder("stand-in")
    try:
        context = folder / name
        shutil.copytree(STAND_INS / name, context)
        if (context / "pom.xml").exists():
            jars = ["dependency:copy-dependencies", f"-DoutputDirectory={context / 'jars'}", "-DincludeScope=runtime"]
            ran(["mvn", "-q", "-B", "-f", str(context / "pom.xml"), *jars], os.environ)
        docker.run("build", "--network=host", "--tag", image, str(context))
    finally:
        remove_folder(folder)


def _index(folder: Path) -> dict[str, Path]:
    """Return the build secrets that hold this machine's pip settings and CA certificate.

    A build cannot see local folders, so such settings are left out, and `cert` names the mounted secret.
    """
    output = ran(["pip", "config", "list"], os.environ, check=False).stdout
    settings: dict[str, str] = {}
    for line in output.splitlines():
        name, _, value = line.partition("=")
        settings[re.sub(r"^(global|install|:env:)\.", "", name)] = value.strip("'\"")
    secrets = {}
    authority = settings.pop("cert", None) or os.environ.get("SSL_CERT_FILE")
    if authority and Path(authority).is_file():
        secrets["ca.crt"] = Path(authority)
        settings["cert"] = "/run/secrets/ca.crt"
    kept = ("index-url", "extra-index-url", "trusted-host", "proxy", "cert", "default-timeout")
    file = folder / "pip.conf"
    file.write_text(
        "[global]\n" + "".join(f"{name} = {settings[name]}\n" for name in kept if name in settings), "utf-8"
    )
    return {**secrets, "pip.conf": file}
