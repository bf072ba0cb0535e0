"""aiobotocore needs an older botocore than the other tests, so its cases run in an environment of their own.

`python -m tests.services.clients.test_aiobotocore` locks that environment again, at the newest releases.
"""

import subprocess
from pathlib import Path

from tests.support.environments import CHECKOUT, Environment
from tests.support.moto_server import LOSE_RESPONSE

FOLDER = Path(__file__).resolve().parent
REQUIREMENTS = ["aiobotocore", "s3fs", "psutil", "pytest", "pytest-asyncio"]
ENVIRONMENT = Environment("aiobotocore", REQUIREMENTS, "processors,compensators,overlay", FOLDER / "aiobotocore.txt")


def test_aiobotocore_and_s3fs_are_intercepted(moto):
    # aiohttp sends a PUT once more by itself, so only a second loss reaches the caller.
    moto.faults.extend((f"/{key}? ", LOSE_RESPONSE) for key in ("lost", "lost", "retried"))
    options = ["-q", "-c", "tests/frameworks/pytest.ini", "--noconftest", "-pno:cacheprovider", "--asyncio-mode=auto"]
    command = [ENVIRONMENT.install(), "-m", "pytest", *options, FOLDER / "aiobotocore_cases.py"]
    finished = subprocess.run(command, cwd=CHECKOUT, capture_output=True, text=True, timeout=280, check=False)
    assert finished.returncode == 0, finished.stdout + finished.stderr


if __name__ == "__main__":
    ENVIRONMENT.write_lock()
