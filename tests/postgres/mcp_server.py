"""The real postgres-mcp, in an environment of its own, and a client that reaches it through the proxy's relay."""

import asyncio
import hashlib
import itertools
import json
import os
import subprocess
import sys
import threading
from pathlib import Path
from types import SimpleNamespace

from mcp.types import CallToolRequest, CallToolResult

from amends.integrations.agents.call.mcp import client_hook
from amends.integrations.mcp_proxy.stdio import StdioRelay

LOCK = Path(__file__).with_suffix(".txt")

_ids = itertools.count()


def install():
    """Install the pinned packages once, and return the server's command."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    name = f"postgres-mcp-{hashlib.sha256(LOCK.read_bytes() + sys.version.encode()).hexdigest()[:8]}"
    folder = cache / "amends" / "environments" / name
    python = folder / "bin" / "python"
    if not (folder / "installed").exists():
        uv = [sys.executable, "-m", "uv", "--quiet"]
        subprocess.run([*uv, "venv", "--clear", "--python", sys.executable, folder], check=True)
        subprocess.run([*uv, "pip", "install", "--no-deps", "--python", python, "--requirements", LOCK], check=True)
        (folder / "installed").touch()
    return [str(python), "-c", "import postgres_mcp; postgres_mcp.main()"]


class Server:
    """One initialized server process, which serves the relays of several tests in turn."""

    def __init__(self, url):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self._process = subprocess.Popen(install(), env={"DATABASE_URI": url}, **pipes)
        hello = {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}
        self.write(encode(id=0, method="initialize", params=hello))
        assert "result" in json.loads(self._process.stdout.readline())
        self.write(encode(method="notifications/initialized"))
        self.on_line = None
        self._reader = threading.Thread(target=lambda: [self.on_line(line) for line in self._process.stdout])
        self._reader.start()

    def write(self, line):
        self._process.stdin.write(line)
        self._process.stdin.flush()

    def stop(self):
        with self._process:
            self._process.kill()
            self._reader.join()


class Client:
    """A client of the proxy. `intercept` sees each line on its way to the server, and may hold it back."""

    def __init__(self, gateway, server):
        loop, self._waiting = asyncio.get_running_loop(), {}
        self.intercept = lambda line: False
        self.relay = StdioRelay(gateway, self._receive, lambda line: self.intercept(line) or server.write(line))
        server.on_line = lambda line: loop.call_soon_threadsafe(self.relay.from_server, line)

    def _receive(self, line):
        response = json.loads(line)
        self._waiting.pop(response["id"]).set_result(response)

    def send(self, method, **params):
        """Return the request's id and the future of its response."""
        id = next(_ids)
        self._waiting[id] = response = asyncio.Future()
        self.relay.from_client(encode(id=id, method=method, params=params))
        return id, response

    async def call(self, tool="execute_sql", **arguments):
        """Call a tool in the workflow "test", which the proxy records, and return the text of the result."""
        _, response = self.send("tools/call", name=tool, arguments=arguments, _meta={"dev.amends/workflow": "test"})
        return (await response)["result"]["content"][0]["text"]

    async def end(self, outcome):
        _, response = self.send("ping", _meta={"dev.amends/workflow": "test", "dev.amends/outcome": outcome})
        assert "error" not in await response

    async def call_as_agent(self, arguments):
        """Call execute_sql as the `mcp` package does in a protected agent."""
        params = {"name": "execute_sql", "arguments": arguments}
        request = CallToolRequest.model_validate({"method": "tools/call", "params": params})
        return (await client_hook._send(client_hook.Request(request, self._send_request))).content[0].text

    async def _send_request(self, request):
        params = request.params.model_dump(by_alias=True, mode="json", exclude_none=True)
        response = await self.send("tools/call", **params)[1]
        if "error" in response:
            error = Exception(response["error"]["message"])
            error.error = SimpleNamespace(**response["error"])
            raise error
        return CallToolResult.model_validate(response["result"])


def encode(**message):
    return json.dumps({"jsonrpc": "2.0", **message}).encode() + b"\n"
