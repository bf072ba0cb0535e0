from amends.integrations import RolledBack
from amends.integrations.tool_loop import protect
from amends.testing import Sandbox
from amends.tools import contract

SEATS: set[str] = set()


def hold_seat(seat: str) -> str:
    SEATS.add(seat)
    return seat


holds = contract("hold_seat", effect="compensable")


@holds.undo(arguments={"seat": "input.seat"})
def release_seat(seat: str) -> None:
    SEATS.discard(seat)


tools = protect([hold_seat], contracts=[holds])

with Sandbox():
    with tools.task(thread="chat-7") as task:
        task.call_tools([("hold_seat", '{"seat": "1A"}', "call_1")])
        pending = [("hold_seat", '{"seat": "1B"}', "call_2")]
        task.pause("a second seat needs the user's consent")
    state = task.state  # Store it with the messages and the pending calls.

    try:
        with tools.task(resume=state) as task:
            task.call_tools(pending)  # The user has agreed. This time the loop ends without an answer.
    except RolledBack:
        assert not SEATS

    with tools.task(previous=task.state) as task:
        print(task.note)  # If it is not empty, add it to the messages before the user's request.
        task.finish("Both seats were released. Shall I try again?")
