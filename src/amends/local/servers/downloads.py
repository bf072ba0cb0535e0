"""Downloads pinned programs from conda-forge into the user's cache. A cached program needs no network.

The code is meant for Linux and macOS on x86-64 and Arm, but has been run only on Linux x86-64.
"""

from __future__ import annotations

import asyncio
import fcntl
import importlib.util
import os
import platform
import re
import shutil
import sys
import tempfile
import threading
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path

from amends.common.extras import install_command
from amends.local.errors import ServerUnavailable
from amends.schemas._record import Record

CHANNEL = "conda-forge"


class Download(Record):
    """Packages that are installed together, each as `name==version`. Their libraries are resolved per platform."""

    title: str
    pins: tuple[str, ...]
    alternative: str
    """What the user can do instead of downloading."""

    @property
    def folder_name(self) -> str:
        return "-".join([*(pin.replace("==", "-") for pin in self.pins), sys.platform, platform.machine()])


def cache_folder() -> Path:
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache").absolute() / "amends"


def download_program(download: Download, program: str, cache: Path | None = None) -> Path:
    """Return the path of one of a download's programs, such as "bin/mvn". Raises ServerUnavailable."""
    folder = (cache or cache_folder()) / download.folder_name
    fill_once(folder, download.title, lambda target: _install(download, target, folder))
    if not os.access(folder / program, os.X_OK):
        raise ServerUnavailable(f"{program} in {folder} is missing or cannot be run. Delete that folder and try again.")
    return folder / program


def fill_once(folder: Path, title: str, fill: Callable[[Path], None]) -> None:
    """Create a folder of the cache, unless it exists. Safe to call from several processes at once.

    `fill` works in an empty folder that is renamed when it returns, so an interrupted download is never used.
    """
    if folder.is_dir():
        return
    partial = folder.with_name(f"{folder.name}.partial")
    try:
        folder.parent.mkdir(parents=True, exist_ok=True)
        with folder.with_name(f"{folder.name}.lock").open("wb") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                _report(f"Waiting for another process that is downloading {title}")
                fcntl.flock(lock, fcntl.LOCK_EX)
            if folder.is_dir():
                return
            _report(f"Downloading {title} into {folder.parent} (only the first time)")
            shutil.rmtree(partial, ignore_errors=True)
            # A killed process may have left a Maven running, so each attempt has its own folder.
            attempt = partial / str(os.getpid())
            attempt.mkdir(parents=True)
            try:
                fill(attempt)
                attempt.rename(folder)
            finally:
                shutil.rmtree(partial, ignore_errors=True)
            _report(f"Downloaded {title}")
    except OSError as error:
        raise ServerUnavailable(
            f"{title} cannot be stored in {folder.parent}: {error}. Set XDG_CACHE_HOME to use another folder."
        ) from error


def without_credentials(text: str) -> str:
    """Remove the user and password from the URLs in a message, which may name a proxy or a mirror."""
    return re.sub(r"://[^/\s]*@", "://", text)


def _report(line: str) -> None:
    print(line, file=sys.stderr, flush=True)


def _install(download: Download, target: Path, final: Path) -> None:
    if not importlib.util.find_spec("rattler"):
        raise ServerUnavailable(
            f"Cannot download {download.title}: downloading needs an extra: {install_command('up')}"
        )
    outcome: Future[None] = Future()

    def run() -> None:
        try:
            outcome.set_result(asyncio.run(_solve_and_install(download, target, final)))
        except BaseException as error:  # a panic in rattler is not an Exception
            outcome.set_exception(error)

    # The caller may have a running event loop, and Ctrl-C must not wait for the download.
    threading.Thread(target=run, name="amends-download", daemon=True).start()
    if (error := outcome.exception()) is not None:
        cause = without_credentials(" ".join(str(error).split())).rstrip(".")
        raise ServerUnavailable(
            f"Cannot download {download.title} from conda-forge for {platform.system()} {platform.machine()}: "
            f"{cause}.\nCheck the network and try again, or {download.alternative}."
        ) from error


async def _solve_and_install(download: Download, target: Path, final: Path) -> None:
    import rattler

    shows_bar = sys.stderr.isatty()
    with tempfile.TemporaryDirectory(dir=target.parent, ignore_cleanup_errors=True) as scratch:
        config = rattler.Config.load_from_default_locations("amends")
        gateway = rattler.Gateway.from_config(config, Path(scratch, "index"), show_progress=shows_bar)
        system = rattler.VirtualPackage.detect()
        records = await rattler.solve([CHANNEL], download.pins, gateway, virtual_packages=system)
        _report(f"  {len(records)} packages, {sum(record.size or 0 for record in records) / 1e6:.0f} MB")
        await rattler.install(
            records,
            target,
            Path(scratch, "packages"),
            show_progress=shows_bar,
            alternative_target_prefix=final,
            client=rattler.Client.from_config(config),
        )
