"""An undo that has succeeded is not sent again, whatever a check reads afterwards. The services' books decide."""

from dataclasses import replace

import pytest

from amends.compensators.core import undo_attempt
from amends.producers import receipt, undo, workflow
from amends.schemas.attributes.decisions import ALLOWS_NEW_KEY
from amends.schemas.facts import Decision, Party, Resolution
from amends.testing import Sandbox
from amends.tools import KEY, StillThere, Undone, compensable, reversible


@pytest.fixture
def sandbox():
    with Sandbox() as sandbox:
        yield sandbox


def kinds(sandbox):
    return [each.kind for each in sandbox.incidents()]


def declare_payment(sandbox, *, lag_s, **undo_options):
    """Return a tool and the times of its refunds, which its `verify` shows only after `lag_s`."""
    refunds_ms = []

    @compensable("shop.pay")
    def pay() -> str:
        return "ch_1"

    @pay.undo(arguments={"payment": "output"}, settles_in="1s", **undo_options)
    def refund(payment: str) -> None:
        refunds_ms.append(sandbox.now_ms)

    @pay.verify
    def is_refunded(payment: str):
        return Undone() if refunds_ms and refunds_ms[0] + 1000 * lag_s <= sandbox.now_ms else StillThere()

    return pay, refunds_ms


def retry_without_effect(sandbox):
    (incident,) = sandbox.incidents()
    event = Resolution(
        "test",
        Decision.RETRY,
        Party.PERSON,
        "ada",
        step_id=incident.step_id,
        workflow_offset=incident.workflow_offset,
        version=incident.version,
        attributes={ALLOWS_NEW_KEY: "true"},
    )
    sandbox._parts.processor.append(event, b"test")
    sandbox.advance("1h")


@pytest.mark.parametrize("idempotency", ["neither", "natural"])
def test_a_lagging_check_is_read_again(sandbox, idempotency):
    pay, refunds = declare_payment(sandbox, lag_s=60, idempotency=idempotency)
    with sandbox.failing_workflow():
        pay()
    sandbox.advance("1h")
    assert (len(refunds), kinds(sandbox), sandbox.undone()) == (1, [], ["shop.pay"])


def test_only_an_operator_who_denies_the_success_sends_the_undo_again(sandbox):
    pay, refunds = declare_payment(sandbox, lag_s=10**6)
    with sandbox.failing_workflow():
        pay()
    (incident,) = sandbox.incidents()
    assert "has run and reported success" in incident.detail
    facts, _, advice = incident.detail.partition("To do:")
    assert ("retry with --no-effect" in facts, "names an option for `retry`" in advice) == (True, True)
    assert "may have been sent" not in incident.detail
    sandbox.decide(incident, "retry")
    sandbox.advance("1h")
    assert (len(refunds), kinds(sandbox)) == (1, ["undo_failed"])
    retry_without_effect(sandbox)
    assert len(refunds) == 2


def test_a_success_outlasts_its_key(sandbox):
    refunds = set()

    @compensable("shop.pay")
    def pay() -> None: ...

    @pay.undo(key_ttl="1d")
    def refund(key: str = KEY) -> None:
        refunds.add((key, (sandbox.now_ms - began_ms) // 86_400_000))

    pay.verify(lambda: StillThere())
    began_ms = sandbox.now_ms
    with sandbox.failing_workflow():
        pay()
    sandbox.advance("2d")
    sandbox.decide(sandbox.incidents()[0], "retry")
    sandbox.advance("1h")
    assert (len(refunds), kinds(sandbox)) == (1, ["undo_failed"])


def lose_the_first_check(monkeypatch):
    """Let the first attempt end as a dead compensator's does: unknown, with nothing about the handler's success."""
    real = undo_attempt._verify_after

    def verify_after(member, outcome):
        checked = yield from real(member, outcome)
        lost = replace(member.event(undo_attempt.UndoStatus.UNKNOWN), evidence="")
        return lost if member.entry.attempt == 0 else checked

    monkeypatch.setattr(undo_attempt, "_verify_after", verify_after)


def test_a_success_outlasts_its_compensator(sandbox, monkeypatch):
    lose_the_first_check(monkeypatch)
    pay, refunds = declare_payment(sandbox, lag_s=60)
    with sandbox.failing_workflow():
        pay()
    sandbox.advance("1h")
    assert (len(refunds), kinds(sandbox)) == (1, [])


class TaskList:
    """A service that chooses the id of each task, unless `keeps_ids` lets a restore name it."""

    def __init__(self, *, keeps_ids=False, writes="`null`", **restore_options):
        self.tasks = tasks = {7: "Call the bank"}

        @compensable("tasks.create")
        def create(title: str) -> int:
            tasks[8] = title
            return 8

        @create.undo(arguments={"id": "output"}, idempotency="natural", commutes=True)
        def remove(id: int) -> None:
            tasks.pop(id, None)

        @reversible("tasks.rename", resources=["input.id"])
        def rename(id: int, title: str) -> None:
            tasks[id] = title

        @reversible("tasks.delete", resources=["input.id"])
        def delete(id: int) -> None:
            del tasks[id]

        def read(id: int) -> str | None:
            return tasks.get(id)

        def put_back(id: int, title: str) -> None:
            tasks[id if keeps_ids or id in tasks else 100 + len(tasks)] = title

        arguments = {"id": "input.id", "title": "captured"}
        rename.capture(writes="input.title")(read)
        rename.restore(arguments=arguments)(put_back)
        delete.capture(**({"writes": writes} if writes else {}))(read)
        delete.restore(arguments=arguments, **restore_options)(put_back)
        self.create, self.rename, self.delete = create, rename, delete

    def titles(self):
        return sorted(self.tasks.values())


@pytest.mark.parametrize("writes", ["`null`", ""])
@pytest.mark.parametrize("dies", [False, True])
def test_a_deleted_record_comes_back_once_under_a_new_id(sandbox, monkeypatch, writes, dies):
    if dies:
        lose_the_first_check(monkeypatch)
    service = TaskList(writes=writes)
    with sandbox.failing_workflow():
        service.delete(7)
    sandbox.advance("1h")
    assert (service.titles(), kinds(sandbox), sandbox.undone()) == (["Call the bank"], [], ["tasks.delete"])


def test_an_unanswered_restore_of_a_deleted_record_is_left_to_an_operator(sandbox):
    service = TaskList()
    sandbox.lose_undo_answer("tasks.delete")
    with sandbox.failing_workflow():
        service.delete(7)
    sandbox.decide(sandbox.incidents()[0], "retry")
    sandbox.advance("1h")
    assert (service.titles(), kinds(sandbox)) == (["Call the bank"], ["undo_failed"])
    assert "under a new id" in sandbox.incidents()[0].detail
    service.tasks.clear()
    retry_without_effect(sandbox)
    assert (service.titles(), kinds(sandbox)) == (["Call the bank"], [])


def test_an_unanswered_restore_is_repeated_if_it_is_declared_idempotent(sandbox):
    tasks = {7: "Call the bank"}
    errors = [TimeoutError()]

    @reversible("tasks.delete", resources=["input.id"])
    def delete(id: int) -> None:
        del tasks[id]

    delete.capture(writes="`null`")(lambda id: tasks.get(id))

    @delete.restore(arguments={"id": "input.id", "title": "captured"}, idempotency="natural")
    def put_back(id: int, title: str) -> None:
        if errors:
            raise errors.pop()
        tasks[id] = title

    with sandbox.failing_workflow():
        delete(7)
    assert (tasks, kinds(sandbox)) == ({7: "Call the bank"}, [])


@pytest.mark.parametrize("keeps_ids", [False, True])
@pytest.mark.parametrize(("earlier", "kind"), [("create", "contradiction"), ("rename", "changed_since")])
def test_an_earlier_call_on_a_recreated_record_is_undone_or_reported(sandbox, keeps_ids, earlier, kind):
    service = TaskList(keeps_ids=keeps_ids)
    with workflow("test", undo_for="1h"):
        if earlier == "create":
            service.delete(service.create("Pay the rent"))
        else:
            service.rename(7, "Pay the rent")
            service.delete(7)
    undo("test")
    sandbox.advance("1h")
    is_all_undone = receipt("test").text() == f"Undone: tasks.{earlier}, tasks.delete."
    assert is_all_undone == keeps_ids
    if keeps_ids:
        assert (service.titles(), kinds(sandbox)) == (["Call the bank"], [])
    else:
        assert (service.titles().count("Pay the rent"), kinds(sandbox)) == (1, [kind])
