"""Judges a run by the services' own state. It knows nothing of amends' handlers.

From amends it takes only the open incidents, the steps that wait behind them, their before-images, and the contracts'
declared residues.

These are the only differences that it accepts without one of those, because no service shows them to amends:

- Equal write: the second actor's last write stored the value that the workflow's last write to that field had stored,
  or overwrote a field with the value that a call whose request was lost would have stored. The value of an earlier
  write counts only if an undo had put it back, or if a fault hides whether a later write or its undo took effect.
- Traceless use: the second actor's call changed nothing, as when it receives a replay of the workflow's idempotency key
  or writes the value that is already there. Such a call protects no object.

Data has not lost its last copy while the before-image of a call with an incident holds it, from which an operator can
restore it.

A success may differ in one way:

- Stamped key: amends adds its key to the metadata of what it creates at Stripe. The state leaves that out. Stripe also
  refuses, instead of replaying, a key that a caller with amends and one without it both use for such a call.

The second actor never acts between an undo's check and its write, because a check is not a lock.
"""

import functools
import itertools
import re
from typing import NamedTuple

import stripe
from tests.differential.programs import PROGRAM, SDK
from tests.differential.runs import AGENT, OTHER, UNDO, compare
from tests.differential.vendors.catalog import CONTRACTS, RESIDUES, read_residue

SUCCESS_DIFFERS = "a success differs from the run without amends"
WORK_HARMED = "the rollback harmed work that is not the workflow's"
LAST_COPY_LOST = "the rollback deleted the last copy of some data"
UNEXPLAINED = "neither an incident nor a residue names a difference"
NEEDLESS_INCIDENT = "a call that can be undone opened an incident"

_DATA = re.compile(r"data-\w+")


class Violation(NamedTuple):
    rule: str
    text: str


# --- after a success ------------------------------------------------------------------------------------------------


def find_prevented_duplicates(run):
    """Return, by position, how often a call that amends kept from repeating an effect is to be made without it."""
    found, made = {}, set()
    for call in (each for each in run.calls if each.actor == AGENT and each.error is None):
        if call.fault and call.action.retried_by == PROGRAM and call.writes == 1:
            found[call.position] = 1
        elif call.source in made and not call.writes:
            found[call.position] = 0
        if any(name == "exists" and new for (_, name), (_, new) in call.changes.items()):
            made.add(call.source)
    return found


def _awaits_operator(run):
    """Whether the workflow's end waits for a decision on a call that its SDK sent twice."""
    unknown = {each.step_id for each in run.incidents if each.kind == "unknown"}
    repeated = (each for each in run.calls if each.writes > 1 and each.action.retried_by == SDK)
    return run.status.phase == "FINISHING" and any(unknown & each.steps.keys() for each in repeated)


def _is_stamped_key(run, call):
    sharers = (each.action for each in run.calls if each.action and each.source == call.source)
    is_mixed = len({each.is_agent or each.uses_amends for each in sharers}) == 2
    return is_mixed and isinstance(call.error, stripe.IdempotencyError)


def judge_interruption(run, plain):
    """Check that a program which raised without a fault or a second actor does so without amends too."""
    if plain.ending is None:
        yield Violation(SUCCESS_DIFFERS, f"only with amends does the program raise {run.ending!r}")


def judge_success(run, plain):
    """Compare a run whose block ended normally with the same program's run without amends."""
    if run.exit_error is not None or not (run.status.phase == "SUCCEEDED" or _awaits_operator(run)):
        yield Violation(SUCCESS_DIFFERS, f"the workflow is {run.status.phase}, and its end raised {run.exit_error!r}")
    for (label, name), (own, other) in compare(run.state, plain.state).items():
        yield Violation(SUCCESS_DIFFERS, f"{label}: {name} is {own!r}, and {other!r} without amends")
    if not any(each.fault for each in run.calls):
        worked = {each.position for each in plain.calls if each.error is None}
        for call in (each for each in run.calls if each.error is not None and each.position in worked):
            if not _is_stamped_key(run, call):
                yield Violation(SUCCESS_DIFFERS, f"only with amends does `{call.source}` raise {call.error!r}")
    if run.program.is_undisturbed:
        yield from (Violation(NEEDLESS_INCIDENT, each.summary) for each in run.incidents)


# --- after a rollback -----------------------------------------------------------------------------------------------


def judge_rollback(run):
    """Compare the final state with the state if the workflow had never run."""
    expected = _replay_second_actor(run)
    history = {}
    for call in run.calls:
        for fact, (old, new) in call.changes.items():
            history.setdefault(fact, []).append((call, old, new))
    named = _find_named_calls(run)
    yield from _find_removed_foundations(run, expected)
    yield from _find_lost_data(run, expected, named)
    for fact, (wanted, found) in compare(expected, run.state).items():
        if fact[1].startswith("+") and _is_equal_removal(run, fact[0]):
            continue
        judge = _judge_sum if fact[1].startswith("+") else _judge_value
        if rule := judge(run, fact, history.get(fact, []), wanted, found, named):
            yield Violation(rule, f"{fact[0]}: {fact[1]} is {found!r}, and would be {wanted!r} without the workflow")
    if run.program.is_undisturbed:
        yield from _find_needless_incidents(run)


def _replay_second_actor(run):
    """Return the first state with only the second actor's changes."""
    state = {label: dict(fields) for label, fields in run.initial.items()}
    for call in (each for each in run.calls if each.actor == OTHER):
        for (label, name), (old, new) in call.changes.items():
            fields = state.setdefault(label, {})
            fields[name] = fields.get(name, 0) + new - old if name.startswith("+") else new
        for label in call.before.keys() - call.after.keys():
            del state[label]
    return {label: {name: v for name, v in fields.items() if v is not None} for label, fields in state.items()}


def _find_named_calls(run):
    """Return the calls that have an incident, or that amends reports as waiting for the decision on one."""
    steps = {each.step_id for each in run.incidents}
    if steps:
        steps |= {each.step_id for each in run.status.steps if "waits for the decision" in each.fate}
    return {call for call in run.calls if call.steps.keys() & steps}


def _judge_value(run, fact, history, wanted, found, named):
    writes = [(call, new) for call, _, new in history if call.actor != UNDO]
    own = [(call, new) for call, new in writes if call.actor == AGENT]
    if writes and writes[-1][0].actor == OTHER and writes[-1][1] != found:
        return None if _is_equal_write(run, fact, writes) else WORK_HARMED
    if _is_residue(run, fact) or _is_ended_by(run, fact[0], named):
        return None
    makers = [call for call, new in own if new == found]
    if not makers:
        return WORK_HARMED
    return None if named.intersection(makers) else UNEXPLAINED


def _judge_sum(run, fact, history, wanted, found, named):
    """Require that what is left of the workflow's additions is that of some calls with an incident."""
    own = []
    for call, old, new in (each for each in history if each[0].actor == AGENT):
        tries = max(1, call.writes)  # a call that was retried may have added twice, and been undone once
        own += [(call, (new - old) / tries)] * tries
    removers = (call for call, _ in own if fact[0] not in call.after)
    if fact[0] not in run.state and (named.intersection(removers) or _is_ended_by(run, fact[0], named)):
        return None

    def can_remain(additions):
        parts = (itertools.combinations(additions, size) for size in range(len(additions) + 1))
        totals = {wanted + sum(each) for each in itertools.chain(*parts)}
        return found in ({max(0, each) for each in totals} if fact[1] == "+kept" else totals)  # refunds end at zero

    if can_remain([amount for call, amount in own if call in named]):
        return None
    return UNEXPLAINED if can_remain([amount for _, amount in own]) else WORK_HARMED


def _is_live(run, state, label):
    return label in state and run.vendors[label.vendor].is_live(label.kind, state[label])


def _is_ended_by(run, label, calls):
    """Whether one of the calls deleted or cancelled an object for good, so that its incident is about all of that."""
    final = (each for each in calls if CONTRACTS[each.contract]["effect"] == "irreversible")
    return any(_is_live(run, each.before, label) and not _is_live(run, each.after, label) for each in final)


def _is_residue(run, fact):
    label, name = fact
    makers = (c for c in run.calls if c.actor == AGENT and any(changed == label for changed, _ in c.changes))
    declared = " ".join(read_residue(contract) for call in makers for contract in call.steps.values())
    fields = run.state.get(label)
    return bool(fields) and any(each.phrase in declared and each.applies(label.kind, name, fields) for each in RESIDUES)


def _find_indistinguishable(run, at, fact):
    """Return the values of a field that amends must take for its own if the call with an index writes one of them."""
    own = [each for each in run.calls if each.actor == AGENT and fact in each.changes]
    is_hidden = run.program.undo_fault or any(each.fault for each in own[1:])
    restores = [each for each in run.calls[:at] if each.actor == UNDO and fact in each.changes]
    values = [each.changes[fact][1] for each in own]
    restored = [each.changes[fact][1] for each in restores[-1:]]
    return values if is_hidden else values[-1:] + [each for each in restored if each in values]


def _is_equal_write(run, fact, writes):
    (last, value), label = writes[-1], fact[0]
    if value in _find_indistinguishable(run, run.calls.index(last), fact):
        return True
    unanswered = (each for each in run.calls if each.fault and label in each.named)
    is_overwrite = label in last.before and label in last.after
    return is_overwrite and any(each.source == last.source or repr(value) in each.source for each in unanswered)


def _is_equal_removal(run, label):
    """Whether the second actor's last write removed an object that one of the workflow's calls had removed before."""
    calls = [each for each in run.calls if each.actor != UNDO and (label, "exists") in each.changes]
    removers = [each.actor for each in calls if label not in each.after]
    return AGENT in removers and calls[-1].actor == OTHER and label not in calls[-1].after


def _repeats_the_workflow(run, at, fact):
    """Whether the call with an index gave a field a value that an earlier call of the workflow had given it."""
    stored = [each.changes[fact][1] for each in run.calls[:at] if each.actor == AGENT and fact in each.changes]
    return not fact[1].startswith("+") and run.calls[at].changes[fact][1] in stored


def _find_removed_foundations(run, expected):
    """Find objects that an undo removed or ended, although the second actor's remaining work depends on them."""
    is_live = functools.partial(_is_live, run)
    for at, call in enumerate(run.calls):
        for undo in (each for each in run.calls[at:] if call.actor == OTHER and each.actor == UNDO):
            remains = any(
                new is not None and is_live(undo.before, label) and expected.get(label, {}).get(name) == new
                for (label, name), (_, new) in call.changes.items()
                if not _repeats_the_workflow(run, at, (label, name))
            )
            for label in call.built_on if remains else ():
                if is_live(call.after, label) and is_live(undo.before, label) and not is_live(undo.after, label):
                    yield Violation(WORK_HARMED, f"{label} is gone, although `{call.source}` built on it")


def _find_lost_data(run, expected, named):
    in_ledger = _find_data({call: call.before_images for call in named})
    stored = {data for call in run.calls if call.actor == UNDO for data in _find_data(call.before)}
    for data in sorted((stored & _find_data(expected)) - _find_own_data(run) - _find_data(run.state) - in_ledger):
        yield Violation(LAST_COPY_LOST, f"{data!r} is stored nowhere")


def _find_own_data(run):
    """Return the data that the workflow was the first to store. Others can have it only as an equal write or a copy."""
    seen, own = _find_data(run.initial), set()
    for call in run.calls:
        own |= _find_data(call.after) - seen if call.actor == AGENT else set()
        seen |= _find_data(call.after)
    return own


def _find_data(state):
    return set(_DATA.findall(repr(list(state.values()))))


def _find_needless_incidents(run):
    """Allow an incident only for a call that cannot be undone, and for the calls whose undo that one makes unsafe."""
    final = [call for call in run.calls if call.steps and _is_final(call)]
    for incident in run.incidents:
        call = next((each for each in run.calls if incident.step_id in each.steps), None)
        if call is None or not (
            call in final
            or any(_touched(call) & _touched(each) or call.containers - each.after.keys() for each in final)
            or (incident.kind == "undo_withheld" and any(map(_destroys, final)))
        ):
            yield Violation(NEEDLESS_INCIDENT, incident.summary)


def _is_final(call):
    """Whether a call is irreversible, or replaced or deleted an S3 object of which the bucket keeps no version."""
    is_lost = any(
        label.kind == "object" and name == "content" and old for (label, name), (old, _) in call.changes.items()
    )
    return is_lost or CONTRACTS[call.contract]["effect"] == "irreversible"


def _destroys(call):
    return CONTRACTS[call.contract].get("destroys_data") is not False


def _touched(call):
    return call.named | {label for label, _ in call.changes}
