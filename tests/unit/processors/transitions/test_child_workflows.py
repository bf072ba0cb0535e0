"""A child workflow's rollback is part of its parent's, across partitions and processors."""

from __future__ import annotations

from dataclasses import replace

import pytest
from tests.support.parent_child_builders import CONFIG, GRACE_MS, parent_with_child, time_passes
from tests.support.parent_child_cluster import BOOK, PAY, SHIP, TOPICS, ParentChildCluster
from tests.support.partition_ledger import Ledger, contract_of

from amends.schemas.attributes.children import CHILD_STARTED_OFFSET
from amends.schemas.contract import Effect, Idempotency
from amends.schemas.facts import Decision, Party, Resolution, StepStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.policy import Around, Policy, encode_policy
from amends.schemas.rules.parent_child import int_attribute
from amends.schemas.serialization.codec import encode

# --- a parent's failure -------------------------------------------------------------------------------------------


@pytest.mark.failure_case("C15")
@pytest.mark.parametrize("child", ["d", "c"], ids=["across processors", "on one partition"])
def test_a_finished_child_is_undone_for_its_parent_in_the_order_of_the_parent(child: str) -> None:
    made, _ = parent_with_child(child)
    made.failed("p")
    made.settle()
    assert made.undone == ["pay", "ship", "book"]
    assert (made.phase("p"), made.phase(child)) == ("COMPENSATED", "COMPENSATED")
    assert made.answers("p") == ["COMPENSATED"]
    assert len(made.requests(child)) == 1


def test_a_running_child_is_rolled_back_and_its_late_effects_are_undone() -> None:
    made = ParentChildCluster()
    made.start("p")
    made.child("p", "d")
    made.did("d", "ship", SHIP)
    made.failed("p")
    made.settle()
    assert made.phase("d") == "COMPENSATED"
    made.did("d", "pay", PAY)  # it was in flight
    made.settle()
    assert made.undone == ["ship", "pay"]
    assert (made.phase("p"), made.phase("d")) == ("COMPENSATED", "COMPENSATED")


def test_a_rollback_reaches_grandchildren() -> None:
    made = ParentChildCluster()
    made.start("p")
    made.did("p", "book", BOOK)
    made.child("p", "d")
    made.did("d", "pay", PAY)
    made.child("d", "g")
    made.did("g", "ship", SHIP)
    made.succeeded("g")
    made.succeeded("d")
    made.settle()
    made.failed("p")
    made.settle()
    assert made.undone == ["ship", "pay", "book"]
    assert {made.phase(id) for id in ("p", "d", "g")} == {"COMPENSATED"}


def test_a_failed_child_does_not_fail_its_parent() -> None:
    made = ParentChildCluster()
    made.start("p")
    made.did("p", "book", BOOK)
    made.child("p", "d")
    made.did("d", "ship", SHIP)
    made.failed("d")
    made.settle()
    assert (made.phase("d"), made.phase("p")) == ("COMPENSATED", "RUNNING")
    assert made.answers("p") == []
    made.failed("p")
    made.settle()
    assert made.undone == ["ship", "book"]
    assert made.phase("p") == "COMPENSATED"


def test_a_parents_success_waits_for_no_child() -> None:
    made = ParentChildCluster()
    made.start("p")
    made.child("p", "d")
    made.succeeded("p")
    made.settle()
    assert (made.phase("p"), made.phase("d")) == ("SUCCEEDED", "RUNNING")


def test_an_operators_rollback_of_a_successful_parent_includes_its_children() -> None:
    made, _ = parent_with_child()
    made.succeeded("p")
    made.settle()
    made.report("p", WorkflowStatus.ROLLBACK_REQUESTED, writer=Party.PERSON, by="ann")
    made.settle()
    assert made.undone == ["pay", "ship", "book"]


def test_a_detached_child_is_independent() -> None:
    made = ParentChildCluster()
    made.start("p")
    made.announce("p", "d", detached=True)
    made.start("d")
    made.did("d", "ship", SHIP)
    made.failed("p")
    made.settle()
    assert (made.phase("p"), made.phase("d"), made.undone) == ("COMPENSATED", "RUNNING", [])


def test_a_rollback_to_a_savepoint_undoes_the_children_started_after_it() -> None:
    made = ParentChildCluster()
    made.start("p")
    made.child("p", "d")
    made.did("d", "ship", SHIP)
    made.report("p", WorkflowStatus.SAVEPOINT, savepoint="s")
    made.child("p", "g")
    made.did("g", "pay", PAY)
    made.settle()
    made.report("p", WorkflowStatus.ROLLBACK_REQUESTED, savepoint="s")
    made.settle()
    assert made.undone == ["pay"]
    assert (made.phase("p"), made.phase("d"), made.phase("g")) == ("RUNNING", "RUNNING", "COMPENSATED")
    assert made.status("p").open_undos == 0


# --- requests and answers -----------------------------------------------------------------------------------------


def test_a_request_is_repeated_until_the_answer_is_there_and_each_is_answered() -> None:
    made, _ = parent_with_child()
    made.failed("p")
    theirs = made.partition_of("d")
    made.settle(only=lambda partition: partition != theirs)
    for _ in range(12):
        made.now_ms += 1_000
        made.settle(only=lambda partition: partition != theirs)
    asked = len(made.requests("d"))
    assert asked == 3
    assert made.undone == ["pay"]  # what came before the child waits for it
    made.settle()
    assert made.phase("p") == "COMPENSATED"
    assert made.answers("p")  # the last request at least
    made.wait(20_000)
    assert len(made.requests("d")) == asked


@pytest.mark.parametrize("killed", [0, 1], ids=["the parent's", "the child's"])
def test_a_processor_that_died_before_its_checkpoint_asks_and_answers_again(killed: int) -> None:
    made, _ = parent_with_child()
    made.failed("p")
    engine = made.engines[killed]
    for each in made.engines:
        if each is not engine:
            made.settle(only=lambda partition, mine=each: partition in mine.partitions)  # type: ignore[misc]
    for partition in engine.partitions:
        while engine.apply_next(partition):
            while engine.send_next(partition):
                pass
    made.crash(killed)
    made.settle()
    made.wait(6_000)
    assert sorted(made.undone) == ["book", "pay", "ship"]
    assert (made.phase("p"), made.phase("d")) == ("COMPENSATED", "COMPENSATED")


def test_both_processors_restore_the_parent_and_child_links_from_their_checkpoints() -> None:
    made, _ = parent_with_child()
    before = made.record_of("p", "d"), made.held("d").header.parent_link  # type: ignore[union-attr]
    made.crash(0)
    made.crash(1)
    assert (made.record_of("p", "d"), made.held("d").header.parent_link) == before  # type: ignore[union-attr]
    made.failed("p")
    made.settle()
    assert made.undone == ["pay", "ship", "book"]
    made.crash(0)
    made.crash(1)
    made.settle()
    assert len(made.requests("d")) == 1
    assert made.answers("p") == ["COMPENSATED"]


def test_an_answer_for_an_earlier_use_of_the_id_is_not_taken_for_this_one() -> None:
    made, announced = parent_with_child()
    made.failed("p")
    made.settle(only=lambda partition: partition != made.partition_of("d"))
    orphan = WorkflowEvent(
        "p",
        0,
        WorkflowStatus.CHILD_CLOSED,
        workflow_offset=made.starts["p"],
        writer=Party.PROCESSOR,
        child_workflow_id="d",
        closed_as="COMPENSATED",
        attributes={CHILD_STARTED_OFFSET: str(announced + 1), "as_of": "99"},
    )
    made.add(orphan)
    made.settle(only=lambda partition: partition != made.partition_of("d"))
    assert made.undone == ["pay"]
    made.settle()
    assert made.undone == ["pay", "ship", "book"]


def test_an_outdated_answer_is_ignored() -> None:
    made, announced = parent_with_child()
    made.failing.add("ship")
    made.failed("p")
    made.settle()
    assert made.answers("p") == ["TURNED"]
    zombie = WorkflowEvent(
        "p",
        0,
        WorkflowStatus.CHILD_CLOSED,
        workflow_offset=made.starts["p"],
        writer=Party.PROCESSOR,
        child_workflow_id="d",
        closed_as="COMPENSATED",
        attributes={CHILD_STARTED_OFFSET: str(announced), "as_of": "2"},
    )
    made.add(zombie)
    made.settle()
    assert made.phase("p") == "TURNED"


@pytest.mark.parametrize("placeholder_first", [False, True])
def test_a_never_started_answer_does_not_override_a_child_that_waits_for_an_operator(placeholder_first: bool) -> None:
    """Seen beside seed 117309158: the child was resumed behind the request, and both answer its repeats."""
    parent = Ledger()
    parent.start()
    announced = parent.append(WorkflowEvent("w", 0, WorkflowStatus.CHILD_STARTED, child_workflow_id="d"))
    parent.report(WorkflowStatus.FAILED)
    answers = [("TURNED", {"as_of": "45"}), ("COMPENSATED", {"as_of": "54", "unborn": "true"})]
    for closed_as, told in reversed(answers) if placeholder_first else answers:
        answer = WorkflowEvent("w", 0, WorkflowStatus.CHILD_CLOSED, writer=Party.PROCESSOR, child_workflow_id="d")
        parent.append(replace(answer, closed_as=closed_as, attributes={CHILD_STARTED_OFFSET: str(announced), **told}))
    assert (parent.phase, parent.incidents()) == ("TURNED", {"child_waits": "OPEN"})


def test_a_request_from_a_workflow_that_is_not_the_parent_rolls_nothing_back() -> None:
    made, announced = parent_with_child()
    made.start("parent")
    made.add(
        WorkflowEvent(
            "d",
            0,
            WorkflowStatus.ROLLBACK_REQUESTED,
            writer=Party.PARENT,
            parent_workflow_id="parent",
            parent_workflow_offset=made.starts["parent"],
            child_started_at_ms=made.now_ms,
            attributes={CHILD_STARTED_OFFSET: str(announced)},
        )
    )
    made.settle()
    assert made.phase("d") == "SUCCEEDED"
    assert made.undone == []


# --- what waits for people ----------------------------------------------------------------------------------------


def test_a_child_that_waits_for_an_operator_blocks_nothing_and_keeps_its_parent_open() -> None:
    made, _ = parent_with_child()
    made.failing.add("ship")
    made.failed("p")
    made.settle()
    assert made.undone == ["pay", "book"]
    assert (made.phase("p"), made.phase("d")) == ("TURNED", "TURNED")
    assert made.incidents("d") == {"undo_failed": "OPEN"}
    assert made.incidents("p") == {"child_waits": "OPEN"}
    made.wait(20_000)
    assert len(made.requests("d")) == 1


@pytest.mark.parametrize(
    ("decision", "phase"),
    [(Decision.MARK_UNDONE, "COMPENSATED"), (Decision.ACCEPT_LOSS, "CLOSED_WITH_LOSS")],
)
def test_an_operators_decision_on_a_child_closes_its_parent_too(decision: Decision, phase: str) -> None:
    made, _ = parent_with_child()
    made.failing.add("ship")
    made.failed("p")
    made.settle()
    made.add(Resolution("d", decision, Party.PERSON, "ann", step_id="ship", workflow_offset=made.starts["d"]))
    made.settle()
    assert (made.phase("p"), made.phase("d")) == (phase, phase)
    assert made.answers("p") == ["TURNED", phase]
    assert made.incidents("p") == {"child_waits": "CLOSED"}


def test_an_operator_may_accept_the_loss_of_a_child_at_its_parent() -> None:
    made, _ = parent_with_child()
    made.failing.add("ship")
    made.failed("p")
    made.settle()
    record = made.record_of("p", "d")
    made.add(Resolution("p", Decision.ACCEPT_LOSS, Party.PERSON, "ann", step_id=record.step_id))
    made.settle()
    assert (made.phase("p"), made.phase("d")) == ("CLOSED_WITH_LOSS", "TURNED")
    made.add(Resolution("d", Decision.MARK_UNDONE, Party.PERSON, "ann", step_id="ship"))
    made.settle()
    assert (made.phase("p"), made.phase("d")) == ("COMPENSATED", "COMPENSATED")


def test_an_operator_may_repeat_the_request_to_a_child() -> None:
    made, _ = parent_with_child()
    made.failing.add("ship")
    made.failed("p")
    made.settle()
    made.add(Resolution("p", Decision.RETRY, Party.PERSON, "ann", step_id=made.record_of("p", "d").step_id))
    made.settle()
    assert len(made.requests("d")) == 2
    assert made.answers("p") == ["TURNED", "TURNED"]
    assert made.incidents("p") == {"child_waits": "OPEN"}


@pytest.mark.parametrize("end", [StepStatus.SUCCEEDED, StepStatus.UNKNOWN])
def test_a_child_that_halts_before_an_irreversible_call_answers_its_parent(end: StepStatus) -> None:
    made = ParentChildCluster()
    made.start("p")
    announced = made.announce("p", "d")
    policy = encode_policy(Policy(before_irreversible=Around.HALT))
    made.start("d", parent="p", announced=announced, policy=policy)
    made.did("d", "pay", PAY)
    mail = contract_of("mail", effect=Effect.IRREVERSIBLE, undo=None)
    made.begins("d", "mail", mail)
    made.ends("d", "mail", mail, status=end)
    made.failed("p")
    made.wait(60_000)
    assert made.answers("p") == ["TURNED"]
    assert made.incidents("p") == {"child_waits": "OPEN"}
    assert made.undone == []


@pytest.mark.parametrize("who_says_so", ["its policy", "its policy, of irreversible calls", "its tool"])
def test_a_halted_child_answers_once_it_can_make_no_more_progress(who_says_so: str) -> None:
    made = ParentChildCluster()
    made.start("p")
    made.did("p", "book", BOOK)
    announced = made.announce("p", "d")
    policy, ship = Policy(), SHIP
    if who_says_so == "its policy":
        policy = Policy(around_waiting=Around.HALT)
    elif who_says_so == "its tool":
        ship = replace(SHIP, around_waiting=Around.HALT)
    else:
        policy = Policy(before_irreversible=Around.HALT)
        ship = contract_of("ship", effect=Effect.IRREVERSIBLE, undo=None)
    made.start("d", parent="p", announced=announced, policy=encode_policy(policy))
    made.did("d", "pay", PAY)
    made.did("d", "ship", ship)
    made.failing.add("ship")
    made.settle()
    made.failed("p")
    made.settle()
    assert made.answers("p") == ["TURNED"]
    assert made.undone == ["book"]  # "pay" of the child waits for a person


def test_a_halted_child_answers_although_an_unknown_call_still_awaits_its_resend() -> None:
    made = ParentChildCluster()
    made.start("p")
    announced = made.announce("p", "d")
    made.start("d", parent="p", announced=announced, policy=encode_policy(Policy(around_waiting=Around.HALT)))
    pay = contract_of("pay", call=Idempotency.KEY)
    made.begins("d", "pay", pay)
    made.ends("d", "pay", pay, status=StepStatus.UNKNOWN)
    made.did("d", "ship", SHIP)
    made.failing.add("ship")
    made.failed("p")
    made.wait(10_000)
    assert made.answers("p") == ["TURNED"]
    assert made.incidents("p") == {"child_waits": "OPEN"}


def test_a_parent_whose_policy_halts_does_not_undo_steps_before_its_stuck_child() -> None:
    made = ParentChildCluster()
    made.start("p", policy=encode_policy(Policy(around_waiting=Around.HALT)))
    made.did("p", "book", BOOK)
    made.child("p", "d")
    made.did("d", "ship", SHIP)
    made.failing.add("ship")
    made.failed("p")
    made.settle()
    assert made.undone == []
    made.add(Resolution("d", Decision.MARK_UNDONE, Party.PERSON, "ann", step_id="ship"))
    made.settle()
    assert made.undone == ["book"]
    assert made.phase("p") == "COMPENSATED"


def test_a_late_effect_in_a_closed_child_opens_its_parent_again() -> None:
    made, _ = parent_with_child()
    made.failed("p")
    made.settle()
    assert made.phase("p") == "COMPENSATED"
    made.failing.add("pay")
    made.did("d", "late", PAY)
    made.settle()
    assert (made.phase("d"), made.phase("p")) == ("TURNED", "TURNED")
    made.add(Resolution("d", Decision.ACCEPT_LOSS, Party.PERSON, "ann", step_id="late"))
    made.settle()
    assert (made.phase("d"), made.phase("p")) == ("CLOSED_WITH_LOSS", "CLOSED_WITH_LOSS")
    assert made.answers("p") == ["COMPENSATED", "TURNED", "CLOSED_WITH_LOSS"]


# --- children that are not held -----------------------------------------------------------------------------------


def test_an_evicted_child_is_replayed_and_undone() -> None:
    made, _ = parent_with_child()
    time_passes(made, GRACE_MS + 1)
    assert made.held("d") is None
    made.failed("p")
    made.settle()
    assert made.undone == ["pay", "ship", "book"]
    assert (made.phase("p"), made.phase("d")) == ("COMPENSATED", "COMPENSATED")


def test_a_new_owner_replays_a_child_that_awaits_replay() -> None:
    made, _ = parent_with_child()
    time_passes(made, GRACE_MS + 1)
    made.failed("p")
    made.settle(only=lambda partition: partition != made.partition_of("d"))
    engine, partition = made.engines[1], made.partition_of("d")
    while engine.apply_next(partition):
        pass
    assert engine.checkpoint(partition)
    made.crash(1)
    made.settle()
    made.wait(6_000)
    assert sorted(made.undone) == ["book", "pay", "ship"]
    assert made.phase("p") == "COMPENSATED"


def test_a_child_whose_rollback_is_requested_before_it_starts_is_rolled_back_at_its_start() -> None:
    made = ParentChildCluster()
    made.start("p")
    made.did("p", "book", BOOK)
    announced = made.announce("p", "d")
    made.failed("p")
    made.settle()
    assert made.phase("p") == "COMPENSATED"
    assert made.answers("p") == ["COMPENSATED"]
    assert made.held("d") is None  # nothing that an agent or a person would be told of
    asked = made.start("d", parent="p", announced=announced)
    made.settle()
    status = made.status("d")
    assert (status.phase.value, status.workflow_offset, status.answers_offset) == ("COMPENSATED", asked, asked)
    made.did("d", "ship", SHIP)  # an agent that did not look
    made.settle()
    assert made.undone == ["book", "ship"]
    assert (made.phase("p"), made.phase("d")) == ("COMPENSATED", "COMPENSATED")


def test_a_child_that_starts_during_the_search_for_it_is_rolled_back_at_its_start() -> None:
    made = ParentChildCluster()
    made.start("p")
    announced = made.announce("p", "d")
    made.failed("p")
    made.settle(only=lambda partition: partition != made.partition_of("d"))
    engine, partition = made.engines[1], made.partition_of("d")
    while engine.apply_next(partition):
        pass
    made.start("d", parent="p", announced=announced)
    while engine.apply_next(partition):
        pass
    made.settle()
    assert (made.phase("p"), made.phase("d")) == ("COMPENSATED", "COMPENSATED")


def test_a_resume_during_the_search_for_its_announcement_is_rolled_back() -> None:
    """Seen by the simulation: the child is held under an earlier announcement, which the turn does not condemn."""
    made = ParentChildCluster()
    made.start("p")
    made.child("p", "d")
    made.did("d", "ship", SHIP)
    begun = made.starts["d"]
    made.report("p", WorkflowStatus.SAVEPOINT, savepoint="s")
    second = made.announce("p", "d")
    made.report("p", WorkflowStatus.ROLLBACK_REQUESTED, savepoint="s")
    made.settle(only=lambda partition: partition != made.partition_of("d"))
    engine, partition = made.engines[1], made.partition_of("d")
    while engine.apply_next(partition):
        pass
    made.start("d", parent="p", announced=second, resumes=True)
    made.starts["d"] = begun
    while engine.apply_next(partition):
        pass
    made.settle()
    assert (made.phase("d"), made.undone) == ("COMPENSATED", ["ship"])


def test_an_unrelated_workflow_with_the_same_id_is_left_alone() -> None:
    made = ParentChildCluster()
    made.start("d")
    made.did("d", "ship", SHIP)
    theirs = made.starts["d"]
    made.start("p")
    announced = made.announce("p", "d")
    made.start("d", parent="p", announced=announced)  # refused: the status record says so
    made.failed("p")
    made.settle()
    held = made.held("d")
    assert held is not None
    assert (held.header.started_offset, made.phase("d"), made.phase("p")) == (theirs, "RUNNING", "COMPENSATED")
    assert held.header.parent_link is None
    assert made.undone == []
    made.starts["d"] = theirs
    made.add(WorkflowEvent("d", 0, WorkflowStatus.HEARTBEAT))
    made.settle()
    assert held.header.applied_to > theirs  # events that name no start are still its own


def test_a_child_resumed_in_its_parent_is_one_child() -> None:
    made, first = parent_with_child()
    second = made.announce("p", "d")
    begun = made.starts["d"]
    made.start("d", parent="p", announced=second, resumes=True)
    made.starts["d"] = begun
    made.settle()
    held = made.held("d")
    assert held is not None
    assert held.header.parent_link is not None
    assert held.header.parent_link.announced == (first, second)
    made.failed("p")
    made.settle()
    assert made.undone == ["ship", "pay", "book"]
    assert made.answers("p") == ["COMPENSATED", "COMPENSATED"]
    assert made.phase("p") == "COMPENSATED"


def test_a_parents_requests_are_stored_the_same_in_any_order_of_repeats() -> None:
    """Seen by the simulation (seed 8157280): a child that is replayed hears a request first which came second."""
    made, first = parent_with_child()
    second = made.announce("p", "d")
    begun = made.starts["d"]
    made.start("d", parent="p", announced=second, resumes=True)
    made.starts["d"] = begun
    made.failed("p")
    made.settle()
    for request in sorted(
        made.requests("d"), key=lambda event: int_attribute(event, CHILD_STARTED_OFFSET), reverse=True
    ):
        made.add(request)
    made.settle()
    held = made.held("d")
    assert held is not None
    assert held.header.parent_link is not None
    assert [ask.announced for ask in held.header.parent_link.asks] == [first, second]


def test_a_child_whose_announcement_could_not_be_read_at_first_is_undone_all_the_same() -> None:
    made = ParentChildCluster(CONFIG)
    made.start("p")
    unread = made.broker.append(TOPICS.ledger, key=b"p", value=b"junk").offset
    made.start("d", parent="p", announced=unread)
    made.did("d", "ship", SHIP)
    made.succeeded("d")
    made.settle()
    assert made.incidents("p") == {"unreadable": "OPEN"}
    made.now_ms += 2 * GRACE_MS
    mended = WorkflowEvent("p", 0, WorkflowStatus.CHILD_STARTED, workflow_offset=0, child_workflow_id="d")
    headers = [("amends-original-offset", str(unread).encode())]
    made.broker.append(TOPICS.ledger, key=b"p", value=encode(mended), headers=headers)
    time_passes(made, 1)
    assert made.held("d") is None
    made.failed("p")
    made.settle()
    assert made.undone == ["ship"]
    assert (made.phase("p"), made.incidents("p")) == ("COMPENSATED", {"unreadable": "CLOSED"})


def test_two_uses_of_an_id_by_one_parent_are_both_undone() -> None:
    made, _ = parent_with_child()
    time_passes(made, GRACE_MS + 1)
    made.child("p", "d")
    made.did("d", "ship again", SHIP)
    made.succeeded("d")
    made.settle()
    made.failed("p")
    made.settle()
    assert made.undone == ["ship again", "pay", "ship", "book"]
    assert made.phase("p") == "COMPENSATED"


def test_a_child_whose_events_have_expired_is_an_incident_and_a_loss() -> None:
    made, _ = parent_with_child()
    time_passes(made, GRACE_MS + 1)
    partition = made.partition_of("d")
    made.broker.forget("amends.ledger", partition, made.broker.end("amends.ledger", partition) - 1)
    made.failed("p")
    made.settle()
    assert made.undone == ["pay", "book"]
    assert made.phase("p") == "TURNED"
    assert made.incidents("d") == {"child_gone": "OPEN"}
    assert made.incidents("p") == {"child_waits": "OPEN"}
    request = next(f for f in made.events("d") if isinstance(f, WorkflowEvent) and f.writer is Party.PARENT)
    assert encode(request)
    offset = next(
        r.offset for r in made.broker.read("amends.ledger", partition) if r.key == b"d" and r.value == encode(request)
    )
    resolution = Resolution(
        "d",
        Decision.ACCEPT_LOSS,
        Party.PERSON,
        "ann",
        workflow_offset=offset,
        attributes={"incident_kind": "child_gone"},
    )
    made.add(resolution)
    made.settle()
    assert made.answers("p") == ["TURNED", "CLOSED_WITH_LOSS"]
    assert made.phase("p") == "CLOSED_WITH_LOSS"


def test_a_rolled_back_and_evicted_child_answers_a_repeated_request() -> None:
    made, _ = parent_with_child()
    made.failed("p")
    theirs = made.partition_of("p")
    made.settle(only=lambda partition: partition == theirs)
    made.settle(only=lambda partition: partition != theirs)  # the child is closed, its parent has not heard
    time_passes_for_all_but(made, theirs)
    assert made.held("d") is None
    request = made.requests("d")[-1]
    made.add(request)
    made.settle()
    assert set(made.answers("p")) == {"COMPENSATED"}
    assert made.phase("p") == "COMPENSATED"
    assert made.undone.count("ship") == 1


def time_passes_for_all_but(made: ParentChildCluster, partition: int) -> None:
    made.now_ms += GRACE_MS + 1
    for number in range(made.partitions):
        made.start(made.other_id(number))
    made.settle(only=lambda each: each != partition)


def test_children_of_a_parent_in_observe_mode_are_left_alone() -> None:
    made = ParentChildCluster()
    started = WorkflowEvent("p", 0, WorkflowStatus.STARTED, lease_ms=10_000_000, attributes={"mode": "observe"})
    made.starts["p"] = made.add(started)
    made.child("p", "d")
    made.did("d", "ship", SHIP)
    made.failed("p")
    made.settle()
    assert (made.phase("d"), made.undone) == ("RUNNING", [])


def test_an_open_call_of_a_child_is_awaited_before_its_parent_closes() -> None:
    made, _ = parent_with_child()
    made.failed("p")
    made.begins("d", "late")
    made.settle()
    assert (made.phase("d"), made.phase("p")) == ("TURNED", "TURNED")
    assert made.answers("p") == []
    assert made.undone == ["pay"]
    made.ends("d", "late")
    made.settle()
    assert made.undone == ["pay", "late", "ship", "book"]
    assert (made.phase("d"), made.phase("p")) == ("COMPENSATED", "COMPENSATED")
