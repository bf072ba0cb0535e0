"""The package and Python take the same results for errors, in calls and in undos."""

import json
import subprocess

from tests.support import typescript

from amends.tools.arguments import error_results
from amends.tools.arguments.error_results import find_error

TEXTS = [
    *("Error", " error: no", "[Error] no", "Error - no", "error!", "MCP error -32602: no", "Error (5): no"),
    *("Error occurred", "Error while booking", "Error in tool x", "Error executing tool", "Error handling is on"),
    *("An unexpected error has occurred", "I encountered an error", "Tool x failed", "Tool error: no", "Failed: no"),
    *("Failed to book", "http.TimeoutError(1)", "Exception: no", "keyerror: x", "Traceback (most recent call last)"),
    *("", "Booked.", "failover", "0 errors", "Errors were fixed", "Failed tomatoes", "{not JSON"),
]
NAMES = [*error_results._FLAGS, error_results._STATUS, *error_results._SUCCESS_FLAGS, "error", "errors", "id"]
VALUES = [True, False, None, 0, 1, "", "ERROR", "pending", *error_results._FAILED, [], ["error"], {}, {"code": 1}]

PROGRAM = """
import { json } from 'node:stream/consumers'
import { reportsError } from './src/error-results.ts'
import { undoHandler } from './src/undos.ts'

console.error = () => {}
const handle = undoHandler({ book: { undo: { run: (result) => result } } }, 'token')
for (const result of await json(process.stdin)) {
  const body = JSON.stringify({ role: 'undo', tool: 'book', arguments: result })
  const request = new Request('http://localhost', { method: 'POST', headers: { authorization: 'Bearer token' }, body })
  console.log(JSON.stringify([reportsError(result), (await handle(request)).ok]))
}
"""


def generate_results():
    objects = [{name: value, **more} for name in NAMES for value in VALUES for more in ({}, {"ok": True})]
    for result in [*TEXTS, *VALUES, *objects]:
        text = result if isinstance(result, str) else json.dumps(result)
        blocks = [{"type": "text", "text": text}]
        yield from (result, text, blocks, {"result": result}, {"result": result, "id": 1})
        yield from ({"content": blocks}, {"content": blocks, "id": 1}, {"content": [], "structuredContent": result})


def test_the_package_finds_the_errors_that_python_finds_and_no_such_undo_counts_as_done():
    results = list(generate_results())
    command = [typescript.NODE, "--input-type=module", "--eval", PROGRAM]
    output = subprocess.check_output(command, cwd=typescript.PACKAGE, input=json.dumps(results), text=True)
    for result, line in zip(results, output.splitlines(), strict=True):
        is_error, is_undone = json.loads(line)
        assert is_error == (find_error(result) is not None), result
        assert not (is_error and is_undone), result
