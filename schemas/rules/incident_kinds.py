"""The kinds of incident: what each one means, which decisions it accepts, and what an operator should do.

The processor puts this advice into an incident's `To do` line, unless it knows a narrower cause. The console, the CLI
and the manual show it as the runbook. After a change, run `python -m docs.generators`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType

from amends.schemas.facts import Decision


@dataclass(frozen=True, slots=True, kw_only=True)
class IncidentKind:
    """One kind of incident. Its texts are plain, with `code` spans."""

    title: str
    happened: str
    at_stake: str
    check: str
    press: str
    decisions: tuple[Decision, ...] = ()
    """The decisions that the processor accepts. Without any, the incident closes when its cause is removed."""
    is_notice: bool = False
    """The incident blocks nothing, and a decision only closes it."""
    risk_if_forced: str = ""
    """What `undo-anyway`, a forced `retry`, may destroy. Without this warning, that decision is not offered."""
    needs_force: bool = False
    """The processor ignores a `retry` that is not forced, so none is offered."""
    may_be_harmless: bool = False
    """The call is only assumed to have destroyed data, so `accept-harmless` is offered."""
    not_retried_in_bulk: str = ""
    """Why a bulk retry lists such an incident as skipped, if it does."""


_BY_HAND = (Decision.MARK_UNDONE, Decision.ACCEPT_LOSS)
_REVERT = "Revert the effect yourself and use `mark-undone`, or use `accept-loss` to leave it in place."
_MAY_STILL_LAND = (
    " A request that got no answer can still land for ten minutes, and amends does not look again after your decision. "
    "If you find no effect of this call, wait that long and check again."
)
_NOTED = "Use `mark-undone` if you have repaired it, or `accept-loss` to leave it. Both close the incident."
_IN_EFFECT = "The call is still in effect, and the workflow cannot close."

UNKNOWN_KIND = IncidentKind(
    title="An incident from a newer release",
    happened="This release of amends does not know this kind of incident.",
    at_stake="The incident's own text says what is affected.",
    check="Read the line of the incident that begins with `To do`.",
    press="Upgrade the console and the CLI to the processors' version.",
)

_KINDS = {
    "undo_failed": IncidentKind(
        title="An undo was abandoned",
        happened="An undo, such as a refund, used up its retries, was rejected permanently, or cannot safely run "
        "without a check. Many at once usually mean that a service was down.",
        at_stake="The call is still in effect, unless an attempt that got no answer went through.",
        check="Read the last error, and check that the service works again. If the incident says that an attempt may "
        "have taken effect, look for that attempt at the service.",
        press="Use `mark-undone` if the service shows that the undo went through. If it did not, use `retry` once "
        "the cause is fixed. If the incident names an option for `retry`, add it, or nothing new may be sent. "
        "If its arguments are wrong, use `edit-args`. If the service will never accept it, "
        "revert the call in another way and use `mark-undone`, or use `accept-loss`.",
        decisions=(Decision.RETRY, Decision.EDIT_ARGS, *_BY_HAND),
    ),
    "breaker_open": IncidentKind(
        title="A tool's undos keep failing",
        happened="The tool's service is unavailable, or its undos have failed in several workflows in a row. If many "
        "wait, a circuit breaker lets through only trials.",
        at_stake="Nothing is lost yet, and amends keeps trying for a day. Undo windows and keys keep expiring.",
        check="Read the last error, and check the service behind the tool.",
        press="Fix the service. amends then resumes by itself within about a minute, and closes this incident. It "
        "also closes when no undo of the tool is left. `retry` starts a circuit breaker's next trial now, and closes "
        "an incident that a rebuild has left open.",
        decisions=(Decision.RETRY,),
    ),
    "lane_missing": IncidentKind(
        title="Undos wait for a lane that does not exist",
        happened="A tool names a lane that the processors do not know.",
        at_stake="No undo of that lane runs. None is lost.",
        check="Compare the tool's lane with `AMENDS_KAFKA__LANES` on the processors.",
        press="Add the lane, run `amends topics create`, restart the processors and start a compensator for it, or "
        "correct the tool's lane. The incident then closes by itself.",
    ),
    "lane_unserved": IncidentKind(
        title="No compensator is running a lane's undos",
        happened="For a minute, no compensator has picked up the lane's commands, or its compensators lack a tool's "
        "handler.",
        at_stake="The calls stay in effect, and their undo windows keep running. No undo is lost.",
        check="Check that a compensator runs for this lane, with the tools' modules and connections, and read its log.",
        press="Start or fix the compensator, and the incident closes by itself. Then `retry` any undos that were "
        "abandoned in the meantime.",
    ),
    "undo_check_failed": IncidentKind(
        title="A compensator's credentials do not work",
        happened="A compensator's read-only check of its undo credentials was refused twice in a row, or keeps getting "
        "no answer.",
        at_stake="Undos of the listed tools will probably fail on that compensator. Pre-flight gates reject workflows "
        "that use them.",
        check="Read which compensators and tools the incident names, and why the check fails.",
        press="Fix the credentials or the service, and restart the compensator unless it reads a token file. The "
        "incident closes by itself within a few minutes.",
    ),
    "unreadable_command": IncidentKind(
        title="A compensator cannot read a command",
        happened="A compensator moved a record that it could not read to the dead letters, and ran nothing.",
        at_stake="If the record was an undo, that undo is delayed. It is not lost.",
        check="Check whether the compensator is older than the processors, or something else writes to the lane.",
        press="Upgrade the compensator or stop the other writer. Then use `redrive`, which sends fresh commands.",
    ),
    "paused": IncidentKind(
        title="An operator has paused undos",
        happened="An operator paused a tool or a lane, so none of its undos start.",
        at_stake="The calls stay in effect. Undo windows, retry deadlines and idempotency keys keep expiring.",
        check="Read who paused it and why.",
        press="Use `resume` once the reason is gone.",
    ),
    "blocked": IncidentKind(
        title="An operator has blocked an agent",
        happened="An operator blocked an agent, or one release or tenant of it, so its new workflows are refused.",
        at_stake="The agent does no new work. Workflows that had already begun go on, and nothing has been undone.",
        check="Read who blocked it and why.",
        press="Use `unblock` once the reason is gone.",
    ),
    "unverified_decision": IncidentKind(
        title="A decision had no valid signature",
        happened="A decision in the ledger was unsigned, forged or a copy. It was ignored and had no effect.",
        at_stake="Either a process with access to Kafka is posing as an operator, or a real decision did not count.",
        check="Ask the operator who is named. `amends keys show` checks the keys, and `amends ledger dump` shows the "
        "record.",
        press="Repeat a real decision through the console. Otherwise revoke the writer's Kafka credentials. Then "
        "use `acknowledge`, which closes the incident.",
    ),
    "unknown": IncidentKind(
        title="It is unknown whether a call took effect",
        happened="A call ended with an error that does not show its effect, or its agent crashed, and amends has no "
        "way left to ask the service.",
        at_stake="If the call took effect, it has not been undone.",
        check="Look the call up at the service, by its arguments and time." + _MAY_STILL_LAND,
        press="Use `present` if it took effect, with any values that its undo needs, such as an id; a rollback then "
        "undoes it. Use `mark-absent` if it did not. If "
        "you have already reverted it, use `mark-undone`. If the tool has a probe and its service works again, "
        "`retry` asks it again. If you cannot tell, leave the incident open.",
        decisions=(Decision.PRESENT, Decision.MARK_ABSENT, *_BY_HAND, Decision.RETRY),
    ),
    "changed_since": IncidentKind(
        title="The data may have changed after the call",
        happened="The undo would restore an old value or remove an object, but something else has changed or used it "
        "since the call, so amends left it alone. Or amends cannot rule that out, as with a table's constraint "
        "trigger, and the incident says why.",
        at_stake="Running the undo could destroy that newer work.",
        check="Find out what has changed, and how much of the call's effect is still there.",
        press="If the undo has a wrong id, correct it with `edit-args`. "
        "If the change has been reverted, use `retry`. If the data is right as it is, use `accept-loss`. If "
        "the change is unwanted too, use `undo-anyway`. Otherwise repair the data yourself and use `mark-undone`. "
        "`accept-loss` ends a queued job permanently, whereas `mark-undone` lets it run again.",
        decisions=(Decision.RETRY, Decision.EDIT_ARGS, *_BY_HAND),
        risk_if_forced="The undo may overwrite or remove someone else's work, which amends cannot bring back.",
        not_retried_in_bulk="The data may have changed after the call. Check that, and decide this incident on its "
        "own.",
    ),
    "undo_withheld": IncidentKind(
        title="An undo was withheld because it could do harm",
        happened="amends did not run an undo, for one of five reasons. It could delete the last copy of data, because "
        "another call destroyed the original. The call may have found its effect already there. The call was "
        "refused after its client's first try had landed, and a retry may rely on that effect. A sub-agent has "
        "failed, and another agent of its task has written the same record since. Or a user has asked to undo a turn, "
        "and a later turn that stays in effect may rely on it.",
        at_stake="The call may still be in effect. Its undo could destroy data, or revert what another caller did.",
        check="Read why the undo was withheld. Then find out at the service whether the data has another copy, or who "
        "made the effect. If another agent has written the record, open its workflow: its value should stay unless "
        "it was rolled back too." + _MAY_STILL_LAND,
        press="Use `undo-anyway` if the undo is safe. Use `mark-undone` if the effect is not this call's, or you "
        "have reverted it yourself. Use `accept-loss` to leave it in place. An undo that was withheld for another "
        "step runs by itself once that step is undone. If that step destroyed nothing, as with an email, decide "
        "its own incident with `amends incidents accept-harmless`, and declare its tool with `destroys_data=False`.",
        decisions=(Decision.RETRY, *_BY_HAND),
        risk_if_forced="The undo may delete the last copy of data, or revert what another call did.",
        needs_force=True,
        not_retried_in_bulk="amends withheld this undo because it could do harm. Decide this incident on its own.",
    ),
    "irreversible": IncidentKind(
        title="A call cannot be undone",
        happened="The rollback includes a call that is declared irreversible, such as a sent email.",
        at_stake=_IN_EFFECT,
        check="Find out what the call did, for example by reading the email, and who is affected.",
        press="If the call destroyed no data and can stay, use `accept-harmless`, which releases the undos that it "
        "holds back. `accept-loss` keeps those calls too, or leaves them to their own incidents. Or make up for the "
        "call, for example with a correction, and then use `mark-undone`. Only `mark-undone` lets a job's retry run, "
        "which makes the call again.",
        decisions=_BY_HAND,
        may_be_harmless=True,
    ),
    "unclassified": IncidentKind(
        title="A tool does not say how to undo it",
        happened="The rollback includes a call of a tool that has no declared effect class, or lacks the undo for its "
        "class.",
        at_stake="Whatever the call changed is still in effect.",
        check="Find out whether the tool changes anything, and ask its owner to declare it.",
        press=_REVERT,
        decisions=_BY_HAND,
        may_be_harmless=True,
    ),
    "no_undo": IncidentKind(
        title="A tool has no undo",
        happened="The rollback includes a call of a tool that has side effects but no undo.",
        at_stake=_IN_EFFECT,
        check="Read the call's arguments and result, and ask the tool's owner to declare an undo.",
        press=_REVERT,
        decisions=_BY_HAND,
    ),
    "arguments_missing": IncidentKind(
        title="An undo lacks its arguments",
        happened="The undo needs a value from the call's result, such as a charge id, and that value was not recorded.",
        at_stake=_IN_EFFECT,
        check="Look the missing value up at the service.",
        press="Use `edit-args` and supply the arguments. amends then runs the undo. Otherwise revert the call "
        "yourself and use `mark-undone`, or use `accept-loss`.",
        decisions=(Decision.EDIT_ARGS, *_BY_HAND),
    ),
    "window_closing": IncidentKind(
        title="The time for an undo is running out",
        happened="The service allows this undo only for a limited time, and the undo is still waiting.",
        at_stake="After the deadline, the call may be impossible to undo.",
        check="Open the workflow to see what the undo waits for: a backoff, a pause, a compensator or another "
        "incident.",
        press="Remove that obstacle, for example with `retry-now` or `resume`. Otherwise revert the call yourself in "
        "time and use `mark-undone`.",
        decisions=_BY_HAND,
    ),
    "window_closed": IncidentKind(
        title="The time for an undo has ended",
        happened="The undo did not run within the time that its tool allows.",
        at_stake="The call is still in effect. The service may reject a late undo, or charge for it.",
        check="Find out whether the call is still in effect, and whether the service accepts a late undo without a "
        "fee.",
        press="If the service still accepts the undo, use `retry` to send it late. If you or the service have "
        "reverted the call, use `mark-undone`. If it must stay, use `accept-loss`.",
        decisions=(Decision.RETRY, Decision.EDIT_ARGS, *_BY_HAND),
        not_retried_in_bulk="The time allowed for the undo has ended. Check the service, and decide this incident on "
        "its own.",
    ),
    "child_waits": IncidentKind(
        title="A child workflow needs a decision",
        happened="This workflow is being rolled back, and one of its child workflows has open incidents.",
        at_stake="The parent cannot close until the child does.",
        check="Open the child workflow and read its incidents.",
        press="Decide the child's incidents, also if you have reverted its calls yourself. This one closes with them.",
        decisions=(Decision.RETRY, *_BY_HAND),
        not_retried_in_bulk="It waits for a child workflow, and closes with the child's incidents.",
    ),
    "approval": IncidentKind(
        title="An agent asked for approval",
        happened="An agent asked to call a tool that needs a person's approval.",
        at_stake="The call is made only if it is approved before the request expires.",
        check="Read the arguments and who asked for the call (`amends approvals show`).",
        press="Use `approve` to allow exactly this call once, or `reject`. You cannot approve your own request.",
    ),
    "unreadable": IncidentKind(
        title="A ledger record cannot be read",
        happened="The processor could not decode a record, often because a newer release wrote it.",
        at_stake="The record may describe a call that would never be undone, so its workflow cannot close.",
        check="Find the record among the dead letters of `ledger`, and find out what wrote it.",
        press="Upgrade the processors and write the record back. `mark-absent` discards it instead. If the record "
        "names no workflow, it blocks nothing, and `acknowledge` closes the incident.",
        decisions=(Decision.MARK_ABSENT,),
    ),
    "poisoned": IncidentKind(
        title="The processor failed on a record",
        happened="A bug in amends raised an exception, and the record was moved to the dead letters.",
        at_stake="The workflow also has an `unreadable` incident, and cannot close until that is decided.",
        check="Report the bug, with the incident's text.",
        press=_NOTED,
        decisions=_BY_HAND,
        is_notice=True,
    ),
    "contradiction": IncidentKind(
        title="A record may not match what has happened",
        happened="The incident's detail says which of these has happened. "
        "A call or an undo was reported both as done and as not done. amends counts it as done. Or a probe "
        "found no effect of a write that a later call may have overwritten, and that call's undo may bring it back. "
        "It also opens if a request may have landed late: after its probe found nothing, after its tool returned an "
        "error, or after its undo. A refused call opens it if its probe finds that an earlier try has landed. "
        "So does an undo that may have missed its record, to which the undo of a later call has given a new id. "
        "Or a sub-agent's undo ran while another agent wrote the same record. "
        "Or a workflow was undone, and its own tables may still call its work done. "
        "Or an agent has undone a call itself, after an undo that got no answer, so it may be undone twice.",
        at_stake="If that is wrong, an effect remains. A refund that bounced is an example.",
        check="Look at the service, or at the tables that are named, to see what really happened.",
        press=_NOTED,
        decisions=_BY_HAND,
        is_notice=True,
    ),
    "abandoned_call": IncidentKind(
        title="A workflow succeeded without a call's result",
        happened="The agent got no result from a call and went on. The call has no undo, a later call depends on it, "
        "the program caught its error, or what its probe has found may be another call's. Or another agent made the "
        "call after it had been replaced.",
        at_stake="The call took effect or may have. The agent does not know, so a later job may make it again.",
        check="Look the call up at the service. If it has had no effect, there is nothing to revert." + _MAY_STILL_LAND,
        press="Revert the effect yourself and use `mark-undone`, or use `accept-loss` to leave it in place. "
        "Rolling the workflow back also closes the incident, and leaves out a call that you have marked as undone.",
        decisions=_BY_HAND,
        is_notice=True,
    ),
    "duplicate_effect": IncidentKind(
        title="A call took effect twice",
        happened="A call was repeated after an unknown outcome, without a shared idempotency key, and both went "
        "through. Or a client retried a request by itself, and the rollback could undo only its last try. Or the "
        "probe finds the retry's effect, and cannot show whether the first request has landed too. Or a resumed "
        "workflow made a call again with other arguments. Or two agents ran the workflow at once, and both made the "
        "call. Or a call was sent again under its key and returned another id, and the rollback could undo only one.",
        at_stake="Something was done twice, or may have been, such as a charge.",
        check="Find both effects at the service.",
        press="Revert one of the two calls yourself and use `mark-undone`, or keep both with `accept-loss`. After a "
        "client's retry, revert only an effect that you still find. A rollback after `mark-undone` cannot tell which "
        "call you reverted, so it checks each first, or asks you.",
        decisions=_BY_HAND,
        is_notice=True,
    ),
    "effect_after_success": IncidentKind(
        title="A call started after its workflow succeeded",
        happened="The agent made a call after the workflow's success was confirmed.",
        at_stake="amends does not follow up on that call.",
        check="Find out whether it took effect and should stay.",
        press=_NOTED,
        decisions=_BY_HAND,
        is_notice=True,
    ),
    "failed_after_success": IncidentKind(
        title="A successful workflow may be incomplete",
        happened="The agent reported a failure after the workflow's success was confirmed. Or a chat or a job has "
        "ended, and a call that got a response has proved to have had no effect. Or a job has succeeded without "
        "redoing work that was undone after its earlier run, such as a payment. "
        "Or a chat's later call may rely on one that got no result, and whose undo had already begun. "
        "Or an agent failed after it was replaced, and its successor never finished the turn.",
        at_stake="Work that the user counts on may be missing. This incident undoes nothing.",
        check="Read the error, and decide whether the work should stay. After a refusal, tell the chat's user. For "
        "a job, check whether the skipped work is still needed, and whether the job's own records call it done.",
        press="To take the work back, use `undo` on the workflow. Use `accept-loss` to close the incident.",
        decisions=_BY_HAND,
        is_notice=True,
    ),
    "shared_work": IncidentKind(
        title="Other callers may rely on a workflow whose parent failed",
        happened="The parent of this workflow was rolled back. Other callers can join the workflow through its id or "
        "key, and amends cannot tell whether one of them has succeeded on it.",
        at_stake="Nothing of this workflow was undone, and its parent cannot close.",
        check="Find out whether another order or request used the same workflow id or idempotency key.",
        press="If none did, use `undo` on this workflow. Otherwise use `accept-loss`, which keeps the work.",
        decisions=_BY_HAND,
        is_notice=True,
    ),
    "agent_failed": IncidentKind(
        title="An agent failed, and nothing was undone",
        happened="The agent failed, but the workflow's policy does not roll back for that.",
        at_stake="The calls made so far stay in effect.",
        check="Read the agent's error.",
        press="Have an agent resume the workflow, or use `undo` on the workflow.",
        decisions=_BY_HAND,
        is_notice=True,
    ),
    "agent_silent": IncidentKind(
        title="An agent stopped responding",
        happened="The agent missed its heartbeats, but the workflow's policy does not roll back for that.",
        at_stake="The work is half done, and the calls made so far stay in effect.",
        check="Check whether the agent's process is alive. Under a durable engine such as Temporal, check that a "
        "watcher runs and can reach the engine: its next heartbeat closes the incident.",
        press="If the agent returns, the incident closes by itself. Otherwise have an agent resume the workflow, or "
        "use `undo` on the workflow.",
    ),
    "deadline_passed": IncidentKind(
        title="A workflow is past its deadline",
        happened="The workflow has run for longer than allowed, but its policy does not roll back for that.",
        at_stake="The agent may still be making calls.",
        check="Look at the timeline to see whether it is making progress.",
        press="Let it continue, or use `undo` on the workflow to stop it and roll it back.",
    ),
    "unfinished": IncidentKind(
        title="A failed workflow is stuck, and is not undone",
        happened="The workflow failed after its pivot, and no agent finished it within the policy's limits. Or it has "
        "used a credential that was not recorded.",
        at_stake="The work is half done, and its calls stay in effect.",
        check="Look at the timeline to see which steps are missing.",
        press="Have an agent resume it, finish it yourself, or use `undo` on the workflow.",
    ),
    "not_approved": IncidentKind(
        title="A call ran without approval",
        happened="A tool that needs approval was called without a valid one.",
        at_stake="The call may have taken effect, and no approver has reviewed it.",
        check="Review the call, and find out why the agent skipped the approval.",
        press=_NOTED,
        decisions=_BY_HAND,
        is_notice=True,
    ),
    "savepoint_unknown": IncidentKind(
        title="A rollback named an unknown savepoint",
        happened="A rollback was requested to a savepoint that the workflow does not have.",
        at_stake="Nothing was undone.",
        check="Find the savepoints' names in the timeline.",
        press="Use `undo` on the workflow again, with a valid name or none. Use `accept-loss` to close the incident.",
        decisions=_BY_HAND,
        is_notice=True,
    ),
    "policy_unreadable": IncidentKind(
        title="A workflow's policy cannot be read",
        happened="The agent runs a newer release than the processor, which uses the default policy instead.",
        at_stake="A failure may be handled differently from what the agent's author intended.",
        check="Compare the versions, and upgrade the processors.",
        press=_NOTED,
        decisions=_BY_HAND,
        is_notice=True,
    ),
    "child_gone": IncidentKind(
        title="A child workflow has expired",
        happened="A child workflow must be undone, but its events are no longer in the ledger.",
        at_stake="Its calls are still in effect, and amends cannot list them.",
        check="Find its effects in the external systems, and increase the ledger's retention.",
        press=_REVERT,
        decisions=_BY_HAND,
        is_notice=True,
    ),
    "start_gone": IncidentKind(
        title="A workflow's start has expired",
        happened="The workflow ran for longer than the ledger's retention, and no snapshot of it was found.",
        at_stake="amends ignores its events and cannot undo its calls.",
        check="Find its effects in the external systems, and increase the ledger's retention.",
        press="No decision applies. The incident closes only if a snapshot is found.",
    ),
    "stray": IncidentKind(
        title="An event belongs to no workflow",
        happened="The ledger holds an event for a workflow run or step that the processor does not know.",
        at_stake="If the event describes a call, amends will not undo it.",
        check="Find the producer that wrote it.",
        press=_NOTED,
        decisions=_BY_HAND,
        is_notice=True,
    ),
}

INCIDENT_KINDS: Mapping[str, IncidentKind] = MappingProxyType(_KINDS)


def find_kind(name: str) -> IncidentKind:
    """Return a kind of incident, or general advice for a kind from a newer release."""
    return _KINDS.get(name, UNKNOWN_KIND)
