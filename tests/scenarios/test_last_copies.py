"""An undo never deletes the last copy of data whose original the workflow has destroyed."""

from __future__ import annotations

from contextlib import ExitStack, contextmanager, nullcontext, suppress
from unittest.mock import patch

import pytest

from amends.processors.transitions import compensation
from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import AmendsError, compensable, irreversible, reversible, unclassified


class Drive:
    def __init__(self, **erase_options):
        self.files = {"inbox/a": "the only copy"}
        self.refunds = []

        @compensable("drive.put", resources=["input.path"])
        def put(path: str, text: str) -> None:
            self.files[path] = text

        @put.undo(arguments={"path": "input.path"}, deletes_data=True)
        def remove(path: str) -> None:
            del self.files[path]

        @irreversible("drive.erase", resources=["input.path"], **erase_options)
        def erase(path: str) -> None:
            del self.files[path]

        @reversible("drive.take", resources=["input.path"])
        def take(path: str) -> None:
            del self.files[path]

        @take.capture
        def read(path: str) -> str | None:
            return self.files.get(path)

        @take.restore(arguments={"path": "input.path", "text": "captured"}, attempts=2)
        def put_back(path: str, text: str) -> None:
            self.files[path] = text

        @compensable("bank.charge")
        def charge(order: str) -> str:
            return f"charge-of-{order}"

        @charge.undo(arguments={"id": "output"})
        def refund(id: str) -> None:
            self.refunds.append(id)

        self.put, self.erase, self.take, self.charge = put, erase, take, charge

    def copy(self):
        self.put("done/a", "the only copy")


def incidents(sandbox, id=None):
    return {each.kind: each for each in sandbox.incidents(id)}


@pytest.fixture
def sandbox():
    with Sandbox() as sandbox:
        yield sandbox


def test_a_move_keeps_the_copy_and_still_refunds(sandbox):
    drive = Drive()
    with sandbox.failing_workflow():
        drive.charge("order-1")
        drive.copy()
        drive.erase("inbox/a")
    assert (list(drive.files), drive.refunds) == (["done/a"], ["charge-of-order-1"])
    assert set(incidents(sandbox)) == {"irreversible", "undo_withheld"}
    assert "last copy, because drive.erase" in incidents(sandbox)["undo_withheld"].detail


def test_accepting_the_loss_of_the_original_does_not_release_the_undo(sandbox):
    drive = Drive()
    with sandbox.failing_workflow():
        drive.copy()
        drive.erase("inbox/a")
    sandbox.decide(incidents(sandbox)["irreversible"], "accept-loss")
    assert (list(drive.files), set(incidents(sandbox))) == (["done/a"], {"undo_withheld"})
    sandbox.decide(incidents(sandbox)["undo_withheld"], "undo-anyway")
    assert (drive.files, sandbox.phase()) == ({}, "CLOSED_WITH_LOSS")


def test_the_undo_runs_once_an_operator_has_restored_the_original(sandbox):
    drive = Drive()
    with sandbox.failing_workflow():
        drive.copy()
        drive.erase("inbox/a")
    drive.files["inbox/a"] = drive.files["done/a"]
    sandbox.decide(incidents(sandbox)["irreversible"], "mark-undone")
    assert (list(drive.files), sandbox.phase(), incidents(sandbox)) == (["inbox/a"], "COMPENSATED", {})


def test_the_undo_waits_without_an_incident_while_the_original_is_being_restored(sandbox):
    drive = Drive()
    sandbox.fail_undo(drive.take)
    with sandbox.failing_workflow():
        drive.copy()
        drive.take("inbox/a")
    assert sandbox.undone() == ["drive.take", "drive.put"]
    assert (list(drive.files), sandbox.phase()) == (["inbox/a"], "COMPENSATED")


def test_the_copy_stays_until_a_failing_restore_of_the_original_has_succeeded(sandbox):
    drive = Drive()
    sandbox.fail_undo(drive.take, times=None)
    with sandbox.failing_workflow():
        drive.copy()
        drive.take("inbox/a")
    assert (list(drive.files), set(incidents(sandbox))) == (["done/a"], {"undo_failed", "undo_withheld"})
    sandbox.clear_faults()
    sandbox.decide(incidents(sandbox)["undo_failed"], "retry")
    assert (list(drive.files), sandbox.phase()) == (["inbox/a"], "COMPENSATED")


@pytest.mark.parametrize(
    ("declared", "left"),
    [(False, []), (True, ["done/a"]), ("input.path == 'inbox/a'", ["done/a"]), ("input.path == 'other'", [])],
)
def test_the_contract_says_whether_a_call_destroys_data(sandbox, declared, left):
    drive = Drive(destroys_data=declared)
    with sandbox.failing_workflow():
        drive.copy()
        drive.erase("inbox/a")
    assert list(drive.files) == left


def test_a_later_unclassified_call_may_have_destroyed_data(sandbox):
    drive = Drive()
    shell = unclassified("shell.run")(lambda command: drive.files.pop("inbox/a"))
    with sandbox.failing_workflow():
        drive.copy()
        shell("rm inbox/a")
    assert list(drive.files) == ["done/a"]


def test_a_deletion_with_an_unknown_outcome_keeps_the_copy_until_it_proves_absent(sandbox):
    drive = Drive()
    sandbox.lose_request(drive.erase)
    with sandbox.failing_workflow(), suppress(TimeoutError):
        drive.copy()
        drive.erase("inbox/a")
    assert sorted(drive.files) == ["done/a", "inbox/a"]
    sandbox.decide(incidents(sandbox)["unknown"], "mark-absent")
    assert (list(drive.files), sandbox.phase()) == (["inbox/a"], "COMPENSATED")


def test_data_that_was_deleted_first_and_stored_afterwards_is_kept(sandbox):
    drive = Drive(destroys_data=True)
    with sandbox.failing_workflow():
        drive.erase("inbox/a")
        drive.copy()
    assert list(drive.files) == ["done/a"]


def test_a_rollback_to_a_savepoint_keeps_what_was_deleted_before_it_and_stored_after_it(sandbox):
    drive = Drive(destroys_data=True)
    with suppress(AmendsError), workflow("test") as wf:
        drive.erase("inbox/a")
        wf.savepoint("empty")
        drive.copy()
        wf.undo_to("empty")
    assert list(drive.files) == ["done/a"]
    assert "undo_withheld" in incidents(sandbox)


def test_a_restorable_deletion_before_a_savepoint_does_not_hold_back_the_rollback_to_it(sandbox):
    drive = Drive()
    with workflow("test") as wf:
        drive.take("inbox/a")
        wf.savepoint("empty")
        drive.copy()
        wf.undo_to("empty")
        assert (drive.files, incidents(sandbox)) == ({}, {})


@contextmanager
def nested(*names):
    with ExitStack() as stack:
        for name in names:
            stack.enter_context(workflow(name))
        yield


FAMILIES = [
    pytest.param((), ("b",), id="parent, then child"),
    pytest.param((), ("b", "bb"), id="parent, then grandchild"),
    pytest.param(("a",), (), id="child, then parent"),
    pytest.param(("a", "aa"), (), id="grandchild, then parent"),
    pytest.param(("a",), ("b",), id="siblings"),
    pytest.param(("a", "aa"), ("b", "bb"), id="cousins"),
]


@pytest.mark.parametrize("copier_fails", [False, True])
@pytest.mark.parametrize(("eraser", "copier"), FAMILIES)
def test_data_that_one_relative_deleted_and_another_stored_is_kept(sandbox, eraser, copier, copier_fails):
    drive = Drive(destroys_data=True)
    with suppress(RuntimeError), sandbox.failing_workflow():
        with nested(*eraser):
            drive.erase("inbox/a")
        with nested(*copier):
            drive.charge("order-1")
            drive.copy()
            if copier_fails:
                raise RuntimeError("the copier fails by itself")
    assert (list(drive.files), drive.refunds) == (["done/a"], ["charge-of-order-1"])
    assert "undo_withheld" in incidents(sandbox, copier[-1] if copier else "test")


@pytest.mark.parametrize(("eraser", "copier"), FAMILIES)
def test_a_relatives_restorable_deletion_holds_back_nothing(sandbox, eraser, copier):
    drive = Drive()
    with suppress(RuntimeError), sandbox.failing_workflow():
        with nested(*eraser):
            drive.take("inbox/a")
        with nested(*copier):
            drive.copy()
            raise RuntimeError("the copier fails by itself")
    assert (list(drive.files), sandbox.phase()) == (["inbox/a"], "COMPENSATED")


def test_a_deletion_that_the_service_refused_holds_back_nothing_in_a_child(sandbox):
    drive = Drive(destroys_data=True, refused_by=(KeyError,))
    with suppress(RuntimeError), sandbox.failing_workflow():
        with suppress(KeyError):
            drive.erase("inbox/missing")
        with workflow("child"):
            drive.copy()
            raise RuntimeError("the copier fails by itself")
    assert (list(drive.files), sandbox.phase()) == (["inbox/a"], "COMPENSATED")


def test_a_deletion_in_a_child_that_failed_protects_the_parents_copy(sandbox):
    drive = Drive(destroys_data=True)
    with sandbox.failing_workflow():
        with suppress(RuntimeError), workflow("child"):
            drive.erase("inbox/a")
            raise RuntimeError("the child fails after it has read and deleted the file")
        drive.copy()
    assert list(drive.files) == ["done/a"]


@pytest.mark.parametrize("eraser", [(), ("a",)])
def test_a_resumed_parents_reference_tells_a_child_elsewhere_of_the_deletion(sandbox, eraser):
    drive = Drive(destroys_data=True)
    with workflow("test") as wf:
        with nested(*eraser):
            drive.erase("inbox/a")
        wf.leave_open("1h")
    with workflow("test", on_existing="resume") as wf:
        reference = wf.reference()
        wf.leave_open("1h")
    with suppress(RuntimeError), workflow("remote", parent=reference):
        drive.copy()
        raise RuntimeError("the copier fails by itself")
    assert list(drive.files) == ["done/a"]
    assert "an earlier call of its parent test" in incidents(sandbox, "remote")["undo_withheld"].detail


@pytest.mark.parametrize("erases", [False, True])
def test_an_undo_that_covers_a_copy_counts_as_deleting_it(sandbox, erases):
    drive = Drive()

    @compensable("drive.make_folder")
    def make_folder() -> dict:
        return {"id": "folder-1234"}

    @compensable("drive.put_into")
    def put_into(folder_id: str) -> None:
        drive.files[folder_id] = "the only copy"

    @make_folder.undo(arguments={"id": "output.id"}, covers=["drive.put_into"])
    def remove_folder(id: str) -> None:
        drive.files.pop(id, None)

    @put_into.undo(arguments={"id": "input.folder_id"}, deletes_data=True)
    def take_out(id: str) -> None:
        del drive.files[id]

    with sandbox.failing_workflow():
        put_into(make_folder()["id"])
        if erases:
            drive.erase("inbox/a")
    assert list(drive.files) == (["folder-1234"] if erases else ["inbox/a"])
    if erases:
        drive.files["inbox/a"] = "the only copy"
        sandbox.decide(incidents(sandbox)["irreversible"], "mark-undone")
    assert (list(drive.files), sandbox.phase()) == (["inbox/a"], "COMPENSATED")
    assert sandbox.undone() == ["drive.make_folder"]


@pytest.mark.parametrize(("copier", "eraser"), [("child", None), (None, "child"), ("first", "second")])
def test_the_rule_spans_a_parent_and_its_children(sandbox, copier, eraser):
    drive = Drive()
    with sandbox.failing_workflow():
        with workflow(copier) if copier else nullcontext():
            drive.charge("order-1")
            drive.copy()
        with workflow(eraser) if eraser else nullcontext():
            drive.erase("inbox/a")
    assert (list(drive.files), drive.refunds) == (["done/a"], ["charge-of-order-1"])
    assert "undo_withheld" in incidents(sandbox, copier or "test")


@pytest.mark.parametrize("depth", [1, 2])
def test_a_childs_undo_runs_once_an_operator_has_restored_the_parents_original(sandbox, depth):
    drive = Drive()
    with sandbox.failing_workflow():
        with workflow("child"), workflow("grandchild") if depth == 2 else nullcontext():
            drive.copy()
        drive.erase("inbox/a")
    drive.files["inbox/a"] = drive.files["done/a"]
    sandbox.decide(incidents(sandbox)["irreversible"], "mark-undone")
    assert (list(drive.files), sandbox.phase(), incidents(sandbox)) == (["inbox/a"], "COMPENSATED", {})


def test_a_childs_copy_stays_while_the_parents_restore_is_retried(sandbox):
    drive = Drive()
    sandbox.fail_undo(drive.take, times=4)
    with sandbox.failing_workflow():
        with workflow("child"):
            drive.copy()
        drive.take("inbox/a")
    sandbox.decide(incidents(sandbox)["undo_failed"], "retry")
    assert list(drive.files) == ["done/a"]
    sandbox.decide(incidents(sandbox)["undo_failed"], "retry")
    assert (list(drive.files), sandbox.phase()) == (["inbox/a"], "COMPENSATED")


def test_an_undo_event_does_not_examine_every_undo_that_deletes_data(sandbox):
    drive = Drive()
    counting = patch.object(compensation, "advance_step", wraps=compensation.advance_step)
    with counting as advance, sandbox.failing_workflow():
        drive.erase("inbox/a")
        for number in range(40):
            drive.put(f"done/{number}", "text")
    assert (drive.files, advance.call_count < 10 * 40) == ({}, True)


@pytest.mark.parametrize(("sender", "copier"), [((), ()), *FAMILIES])
@pytest.mark.parametrize(("decision", "left"), [("accept-harmless", []), ("accept-loss", ["done/a"])])
def test_one_decision_on_an_email_releases_what_it_held_back(sandbox, sender, copier, decision, left):
    drive = Drive()
    send = irreversible("mail.send")(lambda: None)
    with sandbox.failing_workflow():
        with nested(*copier):
            drive.copy()
        with nested(*sender):
            send()
    assert list(drive.files) == ["inbox/a", "done/a"]
    assert "destroys_data=False" in incidents(sandbox)["undo_withheld"].detail
    sandbox.decide(incidents(sandbox)["irreversible"], decision)
    assert list(drive.files) == ["inbox/a", *left]
    assert bool(sandbox.incidents()) == bool(left)


@pytest.mark.parametrize("child", [(), ("child",), ("child", "grandchild")])
def test_a_harmless_email_does_not_excuse_another_call(sandbox, child):
    drive = Drive()
    send = irreversible("mail.send")(lambda: None)
    with sandbox.failing_workflow():
        drive.copy()
        with nested(*child):
            drive.erase("inbox/a")
            send()
    calls = {each.tool_name: each for each in sandbox.incidents()}
    sandbox.decide(calls["drive.erase"], "accept-loss")
    sandbox.decide(calls["mail.send"], "accept-harmless")
    assert list(drive.files) == ["done/a"]


def test_a_declared_deletion_cannot_be_called_harmless(sandbox):
    drive = Drive(destroys_data=True)
    with sandbox.failing_workflow():
        drive.copy()
        drive.erase("inbox/a")
    with pytest.raises(ValueError, match="declared to destroy data"):
        sandbox.decide(incidents(sandbox)["irreversible"], "accept-harmless")
    assert list(drive.files) == ["done/a"]


def leave_email() -> None:
    """Do nothing: the email stays."""


@pytest.mark.parametrize("loses_answer", [False, True])
def test_a_notification_with_an_empty_undo_needs_no_operator_and_is_reported(sandbox, loses_answer):
    drive = Drive()

    @compensable("mail.send")
    def send(to: str) -> None:
        if loses_answer:
            raise TimeoutError("no answer")

    send.undo(idempotency="natural", commutes=True, residue="the customer has the email")(leave_email)
    with suppress(TimeoutError), sandbox.failing_workflow():
        drive.copy()
        send("ada")
    sandbox.advance("1h")
    assert (list(drive.files), sandbox.incidents(), sandbox.phase()) == (["inbox/a"], [], "COMPENSATED")
    assert "the customer has the email" in sandbox.status().story
