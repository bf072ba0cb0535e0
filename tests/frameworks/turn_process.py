"""Runs one turn of a tool loop on real servers: `python -m tests.frameworks.turn_process STATE_FILE TURN`."""

import sys
import uuid
from pathlib import Path

from tests.frameworks import travel

from amends.integrations.tool_loop import protect

FLIGHT = ("book_flight", {"city": "Rome"}, "call_0")
TURNS = {
    "question": ([FLIGHT, ("book_car", {"company": "Full"}, "call_1")], "Shall I book a taxi?"),
    "answer": ([("book_taxi", {"company": "Roma"}, "call_1"), FLIGHT], "Booked."),
}


def main(state_file, turn):
    tools = protect(
        travel.TOOLS,
        contracts=travel.CONTRACTS,
        keep_open=lambda ending: ending.text.endswith("?"),
        alternatives={"book_car": ["book_taxi"]},
        try_alternatives=False,
    )
    state, (calls, answer) = Path(state_file), TURNS[turn]
    conversation = {"previous": state.read_text()} if state.exists() else {"thread": uuid.uuid4().hex}
    with tools.task(**conversation) as task:
        task.call_tools(calls)
        task.finish(answer)
    state.write_text(task.state)
    print(task.run.workflow_id, type(task.run.outcome).__name__)


if __name__ == "__main__":
    main(*sys.argv[1:])
