"""An application that makes two calls and takes them back. It prints `done` after each line of input.

A line with a kind of work and a name prepares that work. The first empty line then runs the part that is measured, and
the second one checks the result.
"""

from __future__ import annotations

import sys
import uuid
from collections.abc import Iterator
from pathlib import Path

from amends.integrations import answering
from amends.integrations.tool_loop import protect
from amends.producers import Succeeded, undo, workflow
from amends.tools import compensable, reversible
from bench.tools import LANE

FAILURE, UNDO_JOB, UNDO_TURN = "rollback of a failed job", "undo of a job", "undo of a turn"
TURN, PLAIN_TURN, JOB = "turn with undo_for", "turn without undo_for", "job with undo_for"
UNDO_FOR = "24h"


@compensable("trips.book")
def book(trip: str) -> dict[str, str]:
    Path(trip).touch()
    return {"id": trip}


@book.undo(arguments={"id": "output.id"}, idempotency="natural", commutes=True, lane=LANE)
def cancel(id: str) -> None:
    Path(id).unlink(missing_ok=True)


@reversible("seats.move")
def move(passenger: str, seat: str) -> None:
    Path(passenger).write_text(seat, "utf-8")


@move.capture(writes="input.seat")
def read_seat(passenger: str) -> str:
    return Path(passenger).read_text("utf-8")


@move.restore(arguments={"passenger": "input.passenger", "seat": "captured"}, lane=LANE)
def move_back(passenger: str, seat: str) -> None:
    Path(passenger).write_text(seat, "utf-8")


class Application:
    def __init__(self) -> None:
        self._plain = protect([book, move], chat="keep")
        self._consenting = protect([book, move], chat="keep", undo_for=UNDO_FOR)

    def run(self, kind: str, name: str) -> Iterator[None]:
        """Yield before and after the measured part. `name` is the thread, or begins the job's id."""
        id = uuid.uuid4().hex
        trip, passenger = f"trip-{id}", f"passenger-{id}"
        Path(passenger).write_text("1A", "utf-8")
        is_done = True
        if kind == FAILURE:
            with workflow(f"{name}-{id}") as job:
                book(trip)
                move(passenger, "3C")
                yield
                is_done = job.fail("wrong seat").complete
        elif kind in (JOB, UNDO_JOB):
            with workflow(f"{name}-{id}", undo_for=UNDO_FOR):
                book(trip)
                move(passenger, "3C")
            yield
            is_done = kind == JOB or undo(f"{name}-{id}").is_undone
        elif kind == UNDO_TURN:
            self._answer(kind, name, id)
            yield
            is_done = undo(id, thread=name).is_undone
        else:
            yield
            self._answer(kind, name, id)
        yield
        expected = (True, "3C") if kind in (TURN, PLAIN_TURN, JOB) else (False, "1A")
        if not is_done or (Path(trip).exists(), Path(passenger).read_text("utf-8")) != expected:
            raise SystemExit(f"the {kind} has not had its effect")

    def _answer(self, kind: str, thread: str, id: str) -> None:
        tools = self._plain if kind == PLAIN_TURN else self._consenting
        with answering(id), tools.task(thread=thread) as task:
            _ = task.note  # a model would be told what was undone
            results = [
                *task.call_tools([("book", {"trip": f"trip-{id}"}, f"{id}-1")]),
                *task.call_tools([("move", {"passenger": f"passenger-{id}", "seat": "3C"}, f"{id}-2")]),
            ]
            task.finish("It is booked.")
        if any(each.is_error for each in results) or not isinstance(task.run.outcome, Succeeded):
            raise SystemExit(f"the calls returned {results}, and their task ended as {task.run.outcome}")


def serve() -> None:
    application = Application()
    print("ready", flush=True)
    for line in sys.stdin:
        for _ in application.run(*line.strip().rsplit(" ", 1)):
            print("done", flush=True)
            next(sys.stdin)
        print("done", flush=True)
