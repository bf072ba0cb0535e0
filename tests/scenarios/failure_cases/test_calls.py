"""C3, C5, C10, C19: an agent is interrupted during a call, at any point of its workflow."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Annotated, cast

import pytest
from tests.scenarios.failure_cases.shop import (
    AFTER,
    AFTER_ASYNC,
    WORLD,
    ObservedLedger,
    buy,
    cancel_by_a_person,
    order,
    step_statuses,
    undone_each_once,
)
from tests.support.partition_ledger import Ledger
from tests.support.processed_ledger import ProcessedRuntime
from tests.support.shop_tools import wait_for

from amends.processors.model.config import PartitionConfig
from amends.producers import Succeeded, workflow
from amends.schemas.commands import Phase, UndoCommand
from amends.schemas.facts import StepEvent, WorkflowEvent
from amends.tools import KEY, Secret, compensable
from amends.tools.errors import AmendsError, NotConfirmed

ITEMS = ("first", "middle", "last")

# --- C3: broken off ---------------------------------------------------------------------------------------------------

Break = Callable[[], Awaitable[None]]


async def forever() -> None:
    await asyncio.sleep(60)


async def in_a_task_group(call: Break, landed: asyncio.Event) -> None:
    async def sibling() -> None:
        await landed.wait()
        raise ValueError("a sibling failed")

    with contextlib.suppress(BaseExceptionGroup):
        async with asyncio.TaskGroup() as group:
            group.create_task(call())  # type: ignore[arg-type]
            group.create_task(sibling())


async def under_a_timeout(call: Break, landed: asyncio.Event) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(60) as limit:
            behind = asyncio.create_task(landed.wait())
            behind.add_done_callback(lambda _: limit.reschedule(0))
            await call()


async def in_a_gather(call: Break, landed: asyncio.Event) -> None:
    both = asyncio.gather(call(), forever())
    await landed.wait()
    both.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await both


@pytest.mark.failure_case("C3")
@pytest.mark.parametrize("struck", ITEMS)
@pytest.mark.parametrize("ends", [in_a_task_group, under_a_timeout, in_a_gather])
async def test_a_cancelled_call_whose_effect_landed_is_unknown_and_no_clean_end_is_reported(
    processed: ProcessedRuntime, struck: str, ends: Callable[[Break, asyncio.Event], Awaitable[None]]
) -> None:
    landed = asyncio.Event()

    async def never_answers() -> None:
        landed.set()
        await forever()

    AFTER_ASYNC[struck] = never_answers
    async with workflow("w") as wf:
        for item in ITEMS:

            async def call(item: str = item) -> None:
                await order(item)

            await (ends(call, landed) if item == struck else call())
    assert not isinstance(wf.outcome, Succeeded)
    assert step_statuses(processed) == ["unknown" if item == struck else "succeeded" for item in ITEMS]
    assert processed.ledger.phase("w") is Phase.FINISHING


@pytest.mark.failure_case("C3")
@pytest.mark.parametrize("struck", ITEMS)
@pytest.mark.parametrize("error", [KeyboardInterrupt, TimeoutError, SystemExit, ConnectionResetError])
def test_a_sync_call_interrupted_after_its_effect_is_unknown_even_if_the_error_is_swallowed(
    processed: ProcessedRuntime, struck: str, error: type[BaseException]
) -> None:
    def breaks() -> None:
        raise error

    AFTER[struck] = breaks
    with workflow("w") as wf:
        for item in ITEMS:
            with contextlib.suppress(error):
                buy(item)
    assert not isinstance(wf.outcome, Succeeded)
    assert step_statuses(processed) == ["unknown" if item == struck else "succeeded" for item in ITEMS]
    assert processed.ledger.phase("w") is Phase.FINISHING


# --- C5: the ledger is down -------------------------------------------------------------------------------------------


@pytest.mark.failure_case("C5")
@pytest.mark.parametrize("struck", ITEMS)
def test_a_call_during_a_ledger_outage_has_no_effect_and_is_not_part_of_the_success(
    processed: ProcessedRuntime, struck: str
) -> None:
    told: list[AmendsError] = []
    with workflow("w") as wf:
        for item in ITEMS:
            if item == struck:
                processed.ledger.down()
            try:
                buy(item)
            except AmendsError as error:
                told.append(error)
                processed.ledger.up()
                wait_for(lambda: "not_executed" in step_statuses(processed))
    assert [error.retry_safe for error in told] == [True]
    assert struck not in WORLD
    assert len(WORLD) + len(told) == len(ITEMS)
    assert step_statuses(processed).count("succeeded") == len(WORLD)
    assert isinstance(wf.outcome, Succeeded)
    assert processed.ledger.undone == []


@pytest.mark.failure_case("C5")
@pytest.mark.parametrize("struck", ITEMS)
@pytest.mark.parametrize("comes_back", [True, False])
async def test_an_outage_after_a_calls_effect_delays_its_outcome_or_leaves_the_step_open(
    processed: ProcessedRuntime, struck: str, comes_back: bool
) -> None:
    AFTER[struck] = processed.ledger.down
    with contextlib.nullcontext() if comes_back else pytest.raises(NotConfirmed):
        async with workflow("w") as wf:
            for item in ITEMS:
                if item == struck:
                    assert await order(item) == f"id-{item}"  # the result is the agent's
                    with pytest.raises(AmendsError):
                        await order("one more")
                    if comes_back:
                        processed.ledger.up()
                        wait_for(lambda: "open" not in step_statuses(processed))
                elif comes_back or item not in ITEMS[ITEMS.index(struck) :]:
                    await order(item)
    assert "one more" not in WORLD
    done = ["succeeded" if comes_back or item != struck else "open" for item in ITEMS if item in WORLD]
    assert [status for status in step_statuses(processed) if status != "not_executed"] == done
    assert isinstance(wf.outcome, Succeeded) is comes_back
    assert (processed.ledger.phase("w") is Phase.SUCCEEDED) is comes_back


# --- C19: a person cancels --------------------------------------------------------------------------------------------


def cancelling(processed: ProcessedRuntime, moment: str) -> None:
    """A person cancels the workflow before or after the agent's n-th event, or inside of a call."""
    ledger = cast(ObservedLedger, processed.ledger)
    when, _, which = moment.partition(" ")

    def strike(number: int | None = None) -> None:
        if number is None or number == int(which):
            ledger.add(cancel_by_a_person())

    if when == "inside":
        AFTER[which] = strike
    elif when == "before":
        ledger.before = strike
    else:
        ledger.after = strike


EVENTS_OF_AN_AGENT = 1 + 2 * len(ITEMS) + 1
MOMENTS = [
    *(f"after {n}" for n in range(EVENTS_OF_AN_AGENT)),
    *(f"before {n}" for n in range(1, EVENTS_OF_AN_AGENT)),
    *(f"inside {item}" for item in ITEMS),
]


@pytest.mark.failure_case("C19")
@pytest.mark.parametrize("moment", MOMENTS)
def test_a_workflow_that_an_operator_cancels_at_any_point_of_a_call_is_fully_undone(
    processed: ProcessedRuntime, moment: str
) -> None:
    cancelling(processed, moment)
    with contextlib.suppress(AmendsError), workflow("w"):
        for item in ITEMS:
            buy(item)
    assert undone_each_once(processed)
    assert len(processed.ledger.undone) == len(WORLD)
    assert processed.ledger.phase("w") is Phase.COMPENSATED


@pytest.mark.failure_case("C19")
@pytest.mark.parametrize("moment", MOMENTS)
async def test_a_task_that_an_operator_cancels_at_any_point_of_a_call_is_fully_undone(
    processed: ProcessedRuntime, moment: str
) -> None:
    cancelling(processed, moment)
    with contextlib.suppress(AmendsError):
        async with workflow("w"):
            for item in ITEMS:
                await order(item)
    assert undone_each_once(processed)
    assert len(processed.ledger.undone) == len(WORLD)
    assert processed.ledger.phase("w") is Phase.COMPENSATED


# --- C10: a secret ----------------------------------------------------------------------------------------------------

SECRET = "s3cr3t-word"


@compensable("shop.join")
def join(account: str, password: Annotated[str, Secret], *, idempotency_key: str = KEY) -> str:
    if account == "broken":
        raise ConnectionError(f"{password} at the wrong door")
    return account


@join.undo(arguments={"account": "input.account"}, idempotency="key")
def leave(account: str, *, idempotency_key: str = KEY) -> None: ...


@pytest.mark.failure_case("C10")
@pytest.mark.parametrize("account", ["ada", "broken"])
def test_a_secret_is_in_no_event_or_processor_output_and_its_call_is_undone(
    processed: ProcessedRuntime, account: str
) -> None:
    with contextlib.suppress(ConnectionError), workflow("w"):
        join(account, SECRET)
        raise ConnectionError(f"{SECRET} again")
    seen = Ledger(PartitionConfig(lanes=frozenset({"shop"})))
    for event in processed.ledger.all_events():
        assert isinstance(event, StepEvent | WorkflowEvent) or type(event).__name__ == "UndoEvent"
        if isinstance(event, StepEvent | WorkflowEvent):
            seen.append(event)
    seen.wait(120_000)
    seen.checkpoint()
    sent = [e.value or b"" for e in seen.raw] + [e.value or b"" for e in seen.entries] + list(seen.changelog.values())
    assert not any(SECRET.encode() in value for value in sent)
    (entry,) = [e for command in seen.of(UndoCommand)[:1] for e in command.entries] if account == "ada" else [None]
    assert entry is None or entry.arguments == b'{"account":"ada"}'
