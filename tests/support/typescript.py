"""Runs the machine's Node and npm, and builds the TypeScript package.

`python -m tests.support.typescript ARGUMENTS` runs npm in clients/typescript.
"""

import fcntl
import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

PACKAGE = Path(__file__).parents[2] / "clients" / "typescript"
NODE = "node"


def environment(**more):
    """Return this process's variables without amends' settings, with this `amends` first on the PATH."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith("AMENDS_")}
    path = os.pathsep.join([str(Path(sys.executable).parent), kept.get("PATH", "")])
    quiet = dict.fromkeys(("npm_config_audit", "npm_config_fund", "npm_config_update_notifier"), "false")
    return {**kept, **quiet, "PATH": path, **more}


def npm(*arguments, cwd=PACKAGE):
    subprocess.run(["npm", "--loglevel=error", *arguments], cwd=cwd, env=environment(), check=True)


@contextmanager
def installed():
    """Install the package's development tools if its lock file has changed. Other processes wait for the block."""
    lock, stamp = PACKAGE / "package-lock.json", PACKAGE / "node_modules" / ".package-lock.json"
    with lock.open("rb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        if not stamp.exists() or stamp.stat().st_mtime < lock.stat().st_mtime:
            npm("ci", "--ignore-scripts")
        yield


def pack(folder):
    """Build the package's tarball in `folder`, and return its path."""
    with installed():
        npm("pack", "--pack-destination", folder)
    return next(Path(folder).glob("amends-*.tgz"))


if __name__ == "__main__":
    try:
        with installed():
            npm(*sys.argv[1:])
    except subprocess.CalledProcessError as failed:
        sys.exit(failed.returncode)
