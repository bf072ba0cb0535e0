"""Finds the command-line client with which tests form a Redis Cluster."""

import shutil

from amends.local.servers.downloads import download_program
from amends.local.servers.redis import VALKEY


def find_redis_cli():
    return shutil.which("redis-cli") or str(download_program(VALKEY, "bin/valkey-cli"))
