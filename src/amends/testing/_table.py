"""Chooses a rehearsal's trials, and judges them by the services' data."""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from functools import partial

from amends.schemas.attributes.chats import KEEPS_FINISHED
from amends.schemas.attributes.contracts import WHOLE_STEP
from amends.schemas.attributes.jobs import RETRY_WITHIN
from amends.schemas.attributes.undo_requests import UNDO_FOR
from amends.schemas.commands import Incident
from amends.schemas.contract import Contract, stays_after_undo
from amends.schemas.facts import StepStatus
from amends.schemas.rules.undo_requests import CHANGED
from amends.testing import _cases as cases
from amends.testing._cases import Case
from amends.testing._trial import Call, Program, Trial
from amends.testing._world import Reading, count_changes, describe_changes, find_changes, select_amounts, select_values
from amends.tools.definition.handlers import Role

NOT_TRIED = "-"
OK = "ok"
ACCEPTED = "accepted"
UNSEEN = "unseen"
OPERATOR = "operator"
WRONG = "WRONG"
_BY_SEVERITY = (NOT_TRIED, OK, ACCEPTED, UNSEEN, OPERATOR, WRONG)
_LEGEND = (
    "-: The fault was not injected, because there is no such request or writer, or a simpler trial has not passed.\n"
    "*: The fault was injected above the client, because no write was seen on a Python socket."
)
_BROKEN_UNDO = ("arguments_missing", "undo_failed", "changed_since")
_DIFFERENCES_MAX = 6
_RETRIES = 3


def _worst(verdicts: Collection[str]) -> str:
    return max(verdicts, key=_BY_SEVERITY.index, default=NOT_TRIED)


def _list_positions(case: Case, call: Call) -> range:
    """Return each `Traffic.position` at which a case can disturb a call or handler that has written."""
    traffic = call.traffic[case.role]
    if case.network and case.network.arrives:
        return range(len(traffic.writes))
    if case is cases.DECLINED:
        return range(traffic.writes[0], traffic.requests)
    guard = call.traffic.get(Role.VERIFY, traffic) if case.role is Role.UNDO else traffic
    return range(max(traffic.requests, guard.requests))


class Table:
    """A rehearsal's results. Readings are compared within one trial, because generated ids differ."""

    def __init__(self, program: Program, accept: Collection[str]) -> None:
        self.findings: dict[object, str] = {}
        self._program = program
        self._accept = accept
        self._first = Trial(program)
        self._work = Counter[str]()  # how many values an undisturbed job changes
        self._amounts: Reading = {}  # those of them that are the same in every run
        self._verdicts: dict[Case, str] = {}  # of the whole job, and of the current row

    def run(self) -> Iterator[str]:
        """Yield the table, cell by cell."""
        verdict = self._try_rollback()
        yield f"rollback: {verdict}"
        if verdict not in (OK, ACCEPTED):
            yield ". The faults are tried once this passes.\n"
            return
        for case in (cases.SENT_AGAIN, cases.EARLIER_TWIN, cases.LATER_TWIN, cases.EDIT, cases.READS_DOWN, cases.UNDO):
            self._verdicts[case] = self._try_job(case)
            yield f", {case.name}: {self._verdicts[case]}"
        if self._has_option(KEEPS_FINISHED):
            yield f", {cases.RETRY.name}: {self._try_chat_retry()}"
        elif self._has_option(RETRY_WITHIN):
            trials = (Trial(self._program, cases.JOB_RETRY, name) for name in self._first.calls)
            self._verdicts[cases.JOB_RETRY] = _worst([self._try(trial, is_retried=True) for trial in trials])
            yield f", {cases.JOB_RETRY.name}: {self._verdicts[cases.JOB_RETRY]}"
        width = max(map(len, self._first.calls))
        titles = {case: case.name.ljust(len(OPERATOR) + 1) for case in cases.OF_CALLS}
        yield "  ".join(["\n" + " " * width, *titles.values()])
        for call in self._first.calls.values():
            yield "\n" + call.name.ljust(width)
            for case, title in titles.items():
                self._verdicts[case] = self._try_cell(case, call)
                yield "  " + self._verdicts[case].ljust(len(title))
        yield f"\n{_LEGEND}\n"

    # --- the trials -------------------------------------------------------------------------------------------------

    def _try_rollback(self) -> str:
        program = self._program
        program.begin("rollback")
        before = program.read()
        if unstable := describe_changes(before, program.read()):
            raise AssertionError(f"`world` must return plain data that does not change by itself: {unstable[0]}")
        with self._first as trial:
            if error := trial.run_job():
                raise AssertionError(f"the job must succeed without faults, but has raised {error!r}") from error
            done = program.read()
            incidents = trial.give_up()
        if not trial.calls:
            raise AssertionError("the job has made no recorded call with an effect")
        if unknown := set(self._accept) - {call.contract.tool_name for call in trial.calls.values()}:
            raise ValueError(f"`accept` names {sorted(unknown)}, but the job's calls are {list(trial.calls)}")
        work = self._find_work(trial, before, done)
        self._work = count_changes(work, before, done)
        self._amounts = {path: done[path] for path in select_amounts(work, done)}
        unrecorded = work.difference(*(call.changes for call in trial.calls.values()))
        is_left = unrecorded & find_changes(before, program.read())
        verdicts = [self._judge(trial, before, incidents, cases.UNRECORDED if is_left else "")]
        staying = self._explain(trial, [])
        for call in trial.calls.values():
            if not call.changes and not self._stays(call.contract) and call.contract.tool_name not in self._accept:
                verdicts.append(self._report(UNSEEN, trial, [f"{call.name} has not changed `world`"], cases.UNSEEN))
            if not self._stays(call.contract) and (hidden := select_values(call.changes & staying, before, done)):
                seen = [f"{call.name} shares {path} with a call that stays" for path in hidden]
                verdicts.append(self._report(UNSEEN, trial, seen, "Let `world` show the two effects separately."))
        return _worst(verdicts)

    def _try_again(self) -> str:
        """Deliver the job again after its rollback. It must do all of its work."""
        with Trial(self._program, cases.SENT_AGAIN) as trial:
            error = trial.run_job()
        done = self._program.read()
        self._amounts = {path: value for path, value in self._amounts.items() if done.get(path) == value}
        if error and trial.calls and list(trial.calls.values())[-1].contract.tool_name in self._accept:
            return ACCEPTED
        if error:
            return self._report(WRONG, trial, [f"after a rollback, the job raises {error!r}"], "")
        skipped = [name for name, call in self._first.calls.items() if name not in trial.calls and self._is_due(call)]
        if skipped:
            return self._report(WRONG, trial, [f"the job has succeeded without {', '.join(skipped)}"], cases.SKIPPED)
        idle = [name for name, call in trial.calls.items() if not call.changes and self._is_due(call)]
        return self._report(WRONG, trial, [f"{', '.join(idle)} had no effect"], cases.REPLAYED) if idle else OK

    def _try_undo(self) -> str:
        """Press Undo after an undisturbed job. No dry check may take the job's own calls for a conflict."""
        if not self._has_option(UNDO_FOR):
            return NOT_TRIED
        self._program.begin(cases.UNDO.name)
        before = self._program.read()
        with Trial(self._program, cases.UNDO) as trial:
            trial.run_job()
            receipts = trial.request_undos()
            incidents = trial.give_up()
        for receipt in receipts:
            if receipt.refusal in (CHANGED, "unchecked"):
                seen = [f"Undo is refused because of {receipt.cause or 'a dry check'}"]
                return self._report(WRONG, trial, seen, cases.UNDO.advice if receipt.refusal == CHANGED else "")
        if not any(it.state == "undone" for receipt in receipts for it in receipt.changes):
            return NOT_TRIED
        verdict = self._judge(trial, before, incidents, "A dry check runs guards and captures, so they must only read.")
        return OK if verdict == ACCEPTED else verdict

    def _try_chat_retry(self) -> str:
        """Interrupt a turn after its calls, and send its message again. It must end as an undisturbed one does."""
        self._program.begin(cases.RETRY.name)
        before = self._program.read()
        with Trial(self._program, cases.RETRY) as trial:
            error = trial.run_job()
            if not trial.has_continued:  # the application may have retried by itself
                error = trial.run_job()
            is_judged = trial.has_continued and not error  # a scripted model may not cope with a repeat's answer
            wrong = self._compare_work(trial, before)
            trial.give_up()
        if not is_judged:
            return NOT_TRIED
        return self._report(WRONG, trial, wrong, cases.RETRY.advice) if wrong else OK

    def _has_option(self, attribute: str) -> bool:
        return any(attribute in getattr(event, "attributes", ()) for event in self._first.events())

    def _try_job(self, case: Case) -> str:
        if case is cases.UNDO:
            return self._try_undo()
        if case is cases.SENT_AGAIN:
            return self._try_again()
        if case is cases.READS_DOWN:
            return self._try_each(case, "", range(self._first.other_traffic.requests), self._list_endings())
        if case is cases.EDIT and not self._program.edit:
            return NOT_TRIED
        trial = Trial(self._program, case)
        return self._try(trial, has_twin=True) if case is cases.EARLIER_TWIN else self._try_other_writer(trial)

    def _try_other_writer(self, trial: Trial) -> str:
        """Let another writer act before the rollback. An incident is then right, and losing that write is not."""
        program = self._program
        program.begin(trial.case.name)
        if trial.case.network:  # only one request fails, so that an undo whose check has failed can go on to write
            trial.case = dataclasses.replace(trial.case, network=cases.READS_DOWN.network)
        before = program.read()
        with trial:
            trial.run_job()
            done = program.read()
            if program.edit and trial.case is not cases.LATER_TWIN:
                program.call_unrecorded(program.edit)
            else:
                self._run_twin()
            written = program.read()
            incidents = trial.give_up()
        after = program.read()
        theirs = find_changes(done, written)
        if not theirs and trial.case is cases.EDIT:
            return self._report(UNSEEN, trial, ["`edit` has not changed `world`"], "")
        if not theirs or (trial.target and not trial.was_disturbed):
            return NOT_TRIED
        differing = find_changes(before, after)
        lost = (theirs & find_changes(written, after)) - differing
        left = select_values(differing - theirs - self._explain(trial, incidents), before, after)
        wrong = describe_changes(written, after, lost) + describe_changes(before, after, left)
        return self._report(WRONG, trial, wrong, trial.case.advice) if wrong else OK

    def _try_cell(self, case: Case, call: Call) -> str:
        """Try a fault at each request of a call or of its handler, and return the worst verdict."""
        builds_on_kill = case.kills and case is not cases.KILL
        if self._stays(call.contract) or (builds_on_kill and self._verdicts[cases.KILL] != OK):
            return NOT_TRIED
        if case is cases.OWN_PROCESS and not self._program.modules:
            return NOT_TRIED
        is_passing = case.role is Role.FORWARD and case not in (cases.OWN_PROCESS, cases.DECLINED)
        endings: list[Callable[[Trial], str]] = self._list_endings() if is_passing else [self._try]
        if case is cases.DOWN and self._verdicts[cases.EARLIER_TWIN] == OK and not call.names_workflow:
            endings.append(partial(self._try, has_twin=True))
        if case is cases.UNDO_DOWN and self._verdicts[cases.EDIT] == OK:
            endings.append(self._try_other_writer)
        traffic = call.traffic.get(case.role)
        positions = range(1)
        mark = ""
        if case.network and case.role is not Role.PROBE:
            if traffic and traffic.writes:
                positions = _list_positions(case, call)
            elif case.fallback:
                case = dataclasses.replace(case, network=None)
                mark = "*"
            else:
                return NOT_TRIED
        return self._try_each(case, call.name, positions, endings) + mark

    def _list_endings(self) -> list[Callable[[Trial], str]]:
        """Return what can follow a passing fault: the job is given up, or continued by its retry."""
        continues = self._has_option(RETRY_WITHIN) and self._verdicts.get(cases.JOB_RETRY) != WRONG
        return [self._try, partial(self._try, is_retried=True)] if continues else [self._try]

    def _try_each(self, case: Case, target: str, positions: range, endings: list[Callable[[Trial], str]]) -> str:
        verdicts = []
        for position in positions:
            for try_ending in endings:
                verdicts.append(try_ending(Trial(self._program, case, target, position)))
                if verdicts[-1] not in (OK, NOT_TRIED):
                    break
        return _worst(verdicts)

    def _try(self, trial: Trial, *, has_twin: bool = False, is_retried: bool = False) -> str:
        program = self._program
        program.begin(f"{trial.target} {trial.case.name}".strip())
        if has_twin:
            self._run_twin()
        before = program.read()
        with trial:
            error = trial.run_job()
            unfinished = self._retry(trial, before) if error and is_retried else []
            incidents = trial.give_up()
        if trial.target and not trial.was_disturbed:
            return NOT_TRIED
        if unfinished:
            return self._report(WRONG, trial, unfinished, self._advise(trial))
        return self._judge(trial, before, incidents)

    def _retry(self, trial: Trial, before: Reading) -> list[str]:
        """Retry the job as its queue would, and describe how its result differs from that of an undisturbed job."""
        for _ in range(_RETRIES):
            if not (error := trial.run_job()):
                break
        if trial.incidents():
            return []
        if error:
            return [f"each retry raises {error!r}"]
        return self._compare_work(trial, before)

    def _compare_work(self, trial: Trial, before: Reading) -> list[str]:
        done = self._program.read()
        work = self._find_work(trial, before, done)
        counts = count_changes(work, before, done)
        if counts.total() != self._work.total():  # a dict's keys may be generated ids
            differences = {"missing": self._work - counts, "extra": counts - self._work}
            seen = [f"{kind}: {', '.join(sorted(paths))}" for kind, paths in differences.items() if paths]
            return [f"the retried job has changed {counts.total()} values instead of {self._work.total()}", *seen]
        amounts = find_changes(self._amounts, done) & self._amounts.keys() & work
        return [f"after the retry, {each}" for each in describe_changes(self._amounts, done, amounts)]

    def _run_twin(self) -> None:
        with Trial(self._program) as twin:
            if twin.run_job():  # a service may refuse an equal job
                twin.give_up()

    # --- judging ----------------------------------------------------------------------------------------------------

    def _judge(self, trial: Trial, before: Reading, incidents: list[Incident], advice: str = "") -> str:
        after = self._program.read()
        verdicts = [OK]
        if silent := find_changes(before, after) - self._explain(trial, incidents):
            verdicts.append(
                self._report(WRONG, trial, describe_changes(before, after, silent), advice or self._advise(trial))
            )
        if trial.case is cases.READS_DOWN:  # no contract can make up for an after-image that was not read
            return _worst(verdicts)
        contracts = {call.contract.tool_name: call.contract for call in trial.calls.values()}
        for incident in incidents:
            contract = contracts.get(incident.tool_name)
            if incident.tool_name not in self._accept or (trial is self._first and incident.kind in _BROKEN_UNDO):
                cure = cases.advise_on_incident(incident.kind, trial.case, contract) if contract else ""
                seen = [incident.detail.splitlines()[0].removeprefix("Why: "), *describe_changes(before, after)]
                verdicts.append(self._report(OPERATOR, trial, seen, self._find_root_cause(trial) or cure))
            elif contract and not self._stays(contract):
                verdicts.append(ACCEPTED)
        return _worst(verdicts)

    def _find_root_cause(self, trial: Trial) -> str:
        """Return advice for a fault of the disturbed tool itself, which no handler can cure, or ""."""
        if not (target := trial.calls.get(trial.target)) or not target.changes:
            return ""
        if len(target.traffic[Role.FORWARD].writes) < len(self._first.calls[target.name].traffic[Role.FORWARD].writes):
            return cases.SEVERAL_WRITES
        return cases.FALSE_REFUSAL if trial.find_outcome(target) is StepStatus.FAILED else ""

    def _advise(self, trial: Trial) -> str:
        """Return the advice for a wrong result."""
        target = trial.calls.get(trial.target)
        if (advice := self._find_root_cause(trial) or trial.case.advice) or not target:
            return advice
        if sum(bool(call.changes) for call in trial.calls.values()) > len(self._first.calls):
            return cases.NOT_CONTINUED
        return cases.advise_on_call(
            target.contract, trial.find_outcome(target), target.probed, has_written=bool(target.changes)
        )

    def _stays(self, contract: Contract) -> bool:
        """Whether a call is meant to stay, as an email is."""
        if contract.undo is None:
            return contract.tool_name in self._accept
        return stays_after_undo(contract) and not contract.undo.arguments and WHOLE_STEP not in contract.attributes

    def _is_due(self, call: Call) -> bool:
        """Whether every run of the job must make this call, and have its effect."""
        first = self._first.calls.get(call.name)
        return bool(first and first.changes) and not self._stays(call.contract)

    def _explain(self, trial: Trial, incidents: list[Incident]) -> set[str]:
        """Return the paths that may differ, because their call stays or an incident reports it."""
        steps = {each.step_id for each in incidents}
        calls = [call for call in trial.calls.values() if call.step_id in steps or self._stays(call.contract)]
        return {path for call in calls for path in call.changes}

    def _find_work(self, trial: Trial, before: Reading, done: Reading) -> set[str]:
        return select_values(find_changes(before, done) - self._explain(trial, []), before, done)

    def _report(self, verdict: str, trial: Trial, seen: list[str], advice: str) -> str:
        """Add a finding, unless another fault has already shown the same cause."""
        more = [f"and {len(seen) - _DIFFERENCES_MAX} more"] if len(seen) > _DIFFERENCES_MAX else []
        lines = "\n  ".join([*seen[:_DIFFERENCES_MAX], *more])
        text = f"{verdict}, {trial.target or 'job'}, {trial.case.name}: {lines}" + (advice and f"\n  Advice: {advice}")
        self.findings.setdefault((verdict, trial.target, advice) if trial.target else text, text)
        return verdict
