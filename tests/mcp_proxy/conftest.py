"""The official servers from npm, and a processor and compensator on real Kafka and Redis."""

import json
import shutil
import subprocess
import uuid
from pathlib import Path

import pytest
from tests.mcp_proxy.deployment import Deployment
from tests.services.npm_packages import PINNED
from tests.support.kafka_helpers import eventually, settings_of

from amends.kafka.admin.topics import check_topics, create_topics
from amends.local.supervision.child_process import free_port
from amends.local.supervision.components import ManagedProcesses, environment

VERSION = "2026.8.31"


@pytest.fixture(scope="session")
def official_servers():
    """The directory of the official servers' packages."""
    if shutil.which("npm") is None or shutil.which("node") is None:
        pytest.skip("the official MCP servers need node and npm")
    folder = Path.home() / ".cache" / "amends" / f"mcp-servers-{VERSION}"
    if not (folder / "installed").exists():
        folder.mkdir(parents=True, exist_ok=True)
        packages = [f"@modelcontextprotocol/server-{name}@{VERSION}" for name in ("filesystem", "memory")]
        options = ["--prefix", str(folder), "--no-audit", "--no-fund", "--ignore-scripts", "--no-update-notifier"]
        subprocess.run(["npm", "install", PINNED, *options, *packages], check=True)
        (folder / "installed").touch()
    return folder / "node_modules" / "@modelcontextprotocol"


@pytest.fixture(scope="module")
def deployment(official_servers, kafka, redis_url, tmp_path_factory):
    folder = tmp_path_factory.mktemp("mcp")
    (folder / "files").mkdir()
    cluster = settings_of(kafka, f"t{uuid.uuid4().hex[:10]}", partitions=1)
    create_topics(cluster)
    eventually(lambda: not check_topics(cluster))
    commands = {
        "files": ["node", str(official_servers / "server-filesystem/dist/index.js"), str(folder / "files")],
        "memory": ["node", str(official_servers / "server-memory/dist/index.js")],
    }
    shop_port = free_port()
    connections = {f"{name.upper()}__COMMAND": json.dumps(command) for name, command in commands.items()}
    connections |= {f"{name}__KIND": "mcp" for name in ("FILES", "MEMORY", "SHOP")}
    connections["MEMORY__ENV__MEMORY_FILE_PATH"] = str(folder / "memory.jsonl")
    connections["SHOP__URL"] = f"http://127.0.0.1:{shop_port}/mcp"
    variables = {f"AMENDS_COMPENSATOR__CONNECTIONS__{name}": value for name, value in connections.items()}
    parts = ManagedProcesses(environment(cluster, redis_url), folder)
    made = Deployment(cluster, parts, folder, commands, shop_port)
    try:
        parts.amends("processor", "processor", environment={"AMENDS_PROCESSOR__APPLICATION_ID": cluster.topic_prefix})
        parts.amends("compensator", "compensator", "--lane", "default", "--processes", "1", environment=variables)
        yield made
    finally:
        parts.stop()
        made.close()
