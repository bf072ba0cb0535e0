"""How a gate holds, rejects and ends a workflow, judged by the bookings that were made."""

import asyncio
import contextlib
import logging
import pickle
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Annotated

import pytest
from tests.support.fake_framework import Agent, Ask
from tests.support.kafka_helpers import ROOT, eventually

from amends.integrations.gate import Gate, GateRejected
from amends.producers import Failed, ProducerSettings, Succeeded, recorder, workflow
from amends.schemas.policy import FailedBy, Policy
from amends.testing import Sandbox
from amends.tools import AlreadyRunning, ContractError, Secret, compensable, irreversible, read_only, unclassified

LONG = "60s"
BOOKED: list[str] = []


class FullError(Exception):
    pass


@compensable("travel.book", refused_by=(FullError,))
def book(place: str) -> str:
    if place == "full":
        raise FullError
    BOOKED.append(place)
    return place


@book.undo(arguments={"place": "output"}, idempotency="natural", commutes=True)
def cancel(place: str) -> None:
    BOOKED.append(f"cancelled {place}")


@irreversible("travel.mail")
async def mail(to: str) -> None:
    BOOKED.append(to)


@unclassified("travel.other")
def other(place: str) -> None:
    BOOKED.append(place)


@read_only("travel.search")
def search() -> str:
    return "found"


def closed():
    return "the office is closed"


@pytest.fixture
def box():
    BOOKED.clear()
    with Sandbox() as sandbox:
        yield sandbox


def assert_rejected(box, id="w"):
    box.settle()
    assert (BOOKED, box.phase(id), box.incidents()) == ([], "COMPENSATED", [])


def recorded_step():
    with recorder.step("crm.update") as step:
        BOOKED.append("crm")
        step.succeed()


@pytest.mark.parametrize(
    "call",
    [lambda: book("Rome"), lambda: asyncio.run(mail("ada")), lambda: other("Rome"), recorded_step],
    ids=["compensable", "irreversible", "unclassified", "recorder"],
)
def test_a_failed_check_rejects_the_first_call_and_is_recorded_once(box, call):
    with pytest.raises(GateRejected) as raised, workflow("w", gate=Gate([book], checks=[closed])):
        call()
    assert pickle.loads(pickle.dumps(raised.value)).failures == {"closed": "the office is closed"}
    assert_rejected(box)
    assert [event.status for event in box.events("w")] == ["STARTED", "ROLLBACK_REQUESTED"]
    assert box.events("w")[1].reason == "the pre-flight check closed failed: the office is closed"


def test_checks_run_once_and_not_for_read_only_calls(box):
    plans = []
    with workflow("w", tenant="acme", gate=Gate([mail], checks=[plans.append], within=LONG)) as wf:
        search()
        assert plans == []
        book("Rome")
        book("Oslo")
    assert (wf.outcome, BOOKED) == (Succeeded(), ["Rome", "Oslo"])
    (plan,) = plans
    assert (plan.workflow_id, plan.tenant, plan.tools) == ("w", "acme", ("travel.mail", "travel.book"))
    assert [(call.tool, call.arguments) for call in plan.calls] == [("travel.book", {"place": "Rome"})]


@pytest.mark.parametrize("policy", [None, Policy(failed_by=frozenset({FailedBy.DEADLINE}))], ids=["default", "lenient"])
@pytest.mark.parametrize("then", [lambda wf: None, lambda wf: wf.pause("later")], ids=["succeeds", "pauses"])
def test_an_agent_that_swallows_the_error_cannot_continue(box, policy, then):
    wf = workflow("w", gate=Gate(checks=[closed]), policy=policy)

    def agent():
        with wf:
            for place in ("Rome", "Oslo"):
                with contextlib.suppress(GateRejected):
                    book(place)
            then(wf)

    with pytest.raises(GateRejected, match="closed"):
        agent()
    assert isinstance(wf.outcome, Failed)
    assert_rejected(box)


def test_the_error_names_every_failed_check_without_secrets(box):
    @compensable("travel.login")
    def login(password: Annotated[str, Secret]) -> None: ...

    def raises():
        raise OSError("https://user:hunter2@example.test")

    async def says_no(plan):
        return "the password swordfish99 has expired"

    checks = [raises, says_no, lambda: False, lambda: None, lambda: book("in a check")]
    with pytest.raises(GateRejected) as raised, workflow("w", gate=Gate(checks=checks, within=LONG)):
        login("swordfish99")
    assert list(raised.value.failures) == ["raises", "says_no", "<lambda>", "<lambda>#5"]
    assert "OSError at test_gate_workflows.py" in raised.value.failures["raises"]
    assert_rejected(box)
    text = f"{raised.value} {box.events('w')}"
    assert "hunter2" not in text
    assert "swordfish99" not in text


def test_checks_run_in_parallel_and_parallel_first_calls_share_one_run(box):
    meeting, runs = threading.Barrier(2, timeout=60), []

    def plain():
        runs.append(meeting.wait())

    async def coroutine():
        runs.append(meeting.wait())

    with workflow("w", gate=Gate(checks=[plain, coroutine], within=LONG)) as wf, ThreadPoolExecutor(8) as pool:
        list(pool.map(wf.bind(book), "abcdefgh"))
    assert (sorted(runs), sorted(BOOKED)) == ([0, 1], list("abcdefgh"))


def test_the_event_loop_runs_meanwhile_and_a_cancelled_first_call_does_not_open_the_gate(box):
    entered, release = threading.Event(), threading.Event()

    def slow():
        entered.set()
        release.wait(60)
        return "no"

    async def agent():
        async with workflow("w", gate=Gate(checks=[slow], within=LONG)):
            first, second = asyncio.create_task(mail("ada")), asyncio.create_task(mail("bob"))
            await asyncio.to_thread(entered.wait, 60)
            first.cancel()
            release.set()
            await asyncio.gather(first, second, return_exceptions=True)

    with pytest.raises(GateRejected, match="slow"):
        asyncio.run(agent())
    assert_rejected(box)


HANGING = """
import asyncio, threading
from amends.integrations.gate import Gate, GateRejected
from amends.producers import workflow
from amends.producers.testing import memory_runtime
from amends.tools import irreversible

@irreversible("mail.send")
async def send(): print("sent")
def hangs(): threading.Event().wait()
async def blocks(): threading.Event().wait()
async def offloads(): await asyncio.to_thread(threading.Event().wait)
async def resists():
    while True:
        try: await asyncio.Event().wait()
        except asyncio.CancelledError: pass
async def main():
    async with workflow("w", gate=Gate(checks=[hangs, blocks, offloads, resists], within="200ms")):
        await send()
with memory_runtime():
    try: asyncio.run(main())
    except GateRejected as error: print(*error.failures, *set(error.failures.values()))
"""


@pytest.mark.slow
def test_hanging_checks_time_out_and_the_process_exits():
    done = subprocess.run(
        [sys.executable, "-c", HANGING], cwd=ROOT, capture_output=True, text=True, timeout=60, check=True
    )
    assert done.stdout == "hangs blocks offloads resists it did not finish within 0.2 s\n"


def test_a_resumed_workflow_is_checked_only_if_it_has_no_effect_yet(box):
    for id, place in (("w", "full"), ("begun", "Rome")):
        with workflow(id) as wf, contextlib.suppress(FullError):
            wf.pause("later")
            book(place)
    with pytest.raises(GateRejected), workflow("w", on_existing="resume", gate=Gate(checks=[closed])):
        book("Bern")
    with workflow("begun", on_existing="resume", gate=Gate(checks=[closed])):
        book("Oslo")
    box.settle()
    assert BOOKED == ["Rome", "Oslo"]


def test_a_gate_does_not_roll_back_another_agents_workflow(box):
    with workflow("w") as wf:
        book("Rome")
        wf.pause("later")
    with pytest.raises(AlreadyRunning), workflow("w", gate=Gate(checks=[closed])):
        book("Oslo")
    box.settle()
    assert (BOOKED, box.phase("w")) == (["Rome"], "RUNNING")


def test_a_child_passes_its_parents_gate_first(box):
    def agent():
        with workflow("w", gate=Gate(checks=[closed])), contextlib.suppress(GateRejected), workflow("child"):
            book("Rome")

    with pytest.raises(GateRejected):
        agent()
    assert_rejected(box)
    assert_rejected(box, "child")


def test_a_rejected_child_does_not_reject_its_parent(box):
    with workflow("w"):
        with pytest.raises(GateRejected), workflow("child", gate=Gate(checks=[closed])):
            book("Rome")
        book("Oslo")
    box.settle()
    assert (BOOKED, box.phase("w"), box.incidents()) == (["Oslo"], "SUCCEEDED", [])


def test_no_reference_leaves_the_process_before_the_gate_has_passed(box):
    with pytest.raises(GateRejected), workflow("w", gate=Gate(checks=[closed])) as wf:
        BOOKED.append(wf.reference())
    assert_rejected(box)


@pytest.mark.parametrize("mode", ["observe", "off"])
def test_observe_mode_only_logs_and_off_mode_checks_nothing(mode, caplog):
    BOOKED.clear()
    with caplog.at_level(logging.WARNING), Sandbox(settings=ProducerSettings(mode=mode)):
        with workflow("w", gate=Gate(checks=[closed])):
            book("Rome")
        if mode == "observe":
            eventually(lambda: "would be rejected in enforce mode: the pre-flight check closed" in caplog.text)
    assert BOOKED == ["Rome"]
    assert ("closed" in caplog.text) == (mode == "observe")


def note(text: str) -> None:
    BOOKED.append(text)


@pytest.mark.parametrize("entry", ["invoke", "ainvoke"])
@pytest.mark.parametrize("first", [Ask("book", {"place": "Rome"}), Ask("note", {"text": "x"})], ids=["tool", "allowed"])
def test_a_protected_agent_is_rejected_for_a_tool_that_it_has_not_called_yet(box, entry, first):
    @irreversible("travel.pay", checks={"office": closed})
    def pay() -> None: ...

    agent = Agent(search, book, note, pay, gate=True, workflow_id="w", unclassified="allow", succeeded=lambda _: True)
    asks = Ask("search"), first, Ask("book", {"place": "Oslo"})
    with pytest.raises(GateRejected) as raised:
        agent.invoke(*asks) if entry == "invoke" else asyncio.run(agent.ainvoke(*asks))
    assert raised.value.failures == {"office": "travel.pay: the office is closed"}
    assert agent.messages[0].content == "found"
    assert_rejected(box)
    assert [event.status for event in box.events("w")] == ["STARTED", "ROLLBACK_REQUESTED"]


def test_without_a_gate_a_contracts_checks_do_not_run_and_are_not_recorded(box):
    checked = irreversible("travel.pay", checks={"office": closed})(note)
    with workflow("w"):
        checked("paid")
    assert BOOKED == ["paid"]
    assert checked.tool.contract_bytes == irreversible("travel.pay")(note).tool.contract_bytes


@pytest.mark.parametrize(
    ("build", "error", "text"),
    [
        (lambda: workflow("w", gate=True), TypeError, "must be a Gate that names"),
        (lambda: Agent(book, gate="yes"), TypeError, "gate must be True"),
        (lambda: Gate(checks=closed), TypeError, "list of functions"),
        (lambda: Gate(checks=[lambda a, b: None]), ContractError, "one argument"),
        (lambda: Gate(plan=[book]), TypeError, "pairs"),
        (lambda: Gate([book], plan=[("travel.bok", {})]), ContractError, "Did you mean 'travel.book'"),
        (lambda: Gate(plan=[(book, {"plaec": "Rome"})]), ContractError, "did you mean 'place'"),
        (lambda: Gate(limits={"amount": "lots"}), ContractError, "limits.amount"),
        (lambda: Gate(skip="lane"), TypeError, "skip must be a list"),
        (lambda: Gate([note]), ContractError, "is a function"),
    ],
)
def test_bad_arguments_are_explained(build, error, text):
    with pytest.raises(error, match=text):
        build()
