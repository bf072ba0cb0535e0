"""What the tests of the proxy share: the running components, and a plain stdio client."""

import itertools
import json
import subprocess
from contextlib import contextmanager, suppress

from tests.support.kafka_helpers import eventually

from amends.local.scenarios.topic_listener import TopicListener
from amends.local.supervision.components import AMENDS, kill_tree
from amends.producers.execution.kafka_ledger import kafka_runtime

DEADLINE_S = 180
WORKFLOW, OUTCOME = "dev.amends/workflow", "dev.amends/outcome"


class Deployment:
    def __init__(self, cluster, parts, folder, commands, shop_port):
        self.parts, self.folder, self.commands, self.shop_port = parts, folder, commands, shop_port
        self.runtime = kafka_runtime(cluster)
        self._listener = TopicListener(cluster, lambda line: None)
        self._listener.start()
        self.environment = parts.environment | {
            "MEMORY_FILE_PATH": str(folder / "memory.jsonl"),
            "AMENDS_PRODUCER__STANDING_WITHIN_MS": f"{DEADLINE_S}s",
        }

    def proxy_command(self, name, *options):
        shipped = {"files": "filesystem", "memory": "memory"}[name]
        return [*AMENDS, "mcp-proxy", "--name", name, "--contracts", shipped, *options, "--", *self.commands[name]]

    def until(self, look):
        try:
            eventually(look, DEADLINE_S, interval_s=0.05)
        except AssertionError as error:
            error.add_note("\n".join(part.log_tail() for part in self.parts.running))
            raise

    def watch(self, id):
        """Return a function that waits for a phase of the workflow."""
        seen = []
        self.runtime.ledger.follow(id, lambda status: seen.append(status.phase.name))
        return lambda phase: self.until(lambda: phase in seen)

    def incidents(self):
        """Return the workflow ids, tool names and kinds of the open incidents."""
        incidents = self._listener.ask(lambda seen: [each for each in seen.incidents.values() if not each.closed_at_ms])
        return {text for each in incidents for text in (each.workflow_id, each.tool_name, each.kind)}

    def close(self):
        self._listener.stop()
        self.runtime.close()


class StdioClient:
    def __init__(self, process):
        self.process, self._ids = process, itertools.count()
        hello = {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}
        self.request("initialize", **hello)
        self.send({"method": "notifications/initialized"})

    def send(self, message):
        self.process.stdin.write(json.dumps({"jsonrpc": "2.0", **message}) + "\n")
        self.process.stdin.flush()

    def request(self, method, **params):
        id = next(self._ids)
        self.send({"id": id, "method": method, "params": params})
        response = json.loads(self.process.stdout.readline())
        assert response["id"] == id
        return response.get("result", response)

    def attempt(self, tool, meta=None, **arguments):
        return self.request("tools/call", name=tool, arguments=arguments, _meta=meta or {})

    def call(self, tool, meta=None, **arguments):
        result = self.attempt(tool, meta, **arguments)
        assert "content" in result, result
        assert not result.get("isError"), result
        return result["structuredContent"]


@contextmanager
def stdio_client(command, environment):
    with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as proxy:
        try:
            yield StdioClient(proxy)
            with suppress(BrokenPipeError):
                proxy.stdin.close()
            proxy.wait(DEADLINE_S)
        finally:
            if proxy.poll() is None:
                kill_tree(proxy.pid)
