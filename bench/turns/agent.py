"""A chat agent without a model. For each line of input, it runs a task with one write and prints `done`.

A line names the thread in which the task answers a new message. After an empty line, the task has neither.
"""

from __future__ import annotations

import contextlib
import sys
import uuid

from amends.integrations import answering
from amends.integrations.tool_loop import protect
from amends.producers import Succeeded
from amends.tools import contract
from bench.tools import LANE


def book(item: str) -> dict[str, str]:
    return {"id": item}


booking = contract("book", effect="compensable")


@booking.undo(arguments={"id": "output.id"}, lane=LANE)
async def cancel(id: str) -> None: ...


def serve() -> None:
    tools = protect([book], contracts=[booking], chat="keep")
    print("ready", flush=True)
    for line in sys.stdin:
        thread = line.strip() or None
        message = uuid.uuid4().hex
        with answering(message) if thread else contextlib.nullcontext(), tools.task(thread=thread) as task:
            (result,) = task.call_tools([("book", {"item": message}, message)])
            task.finish("It is booked.")
        if result.is_error or not isinstance(task.run.outcome, Succeeded):
            raise SystemExit(f"the call returned {result.text}, and its task ended as {task.run.outcome}")
        print("done", flush=True)
