"""The failure cases, each with the tests that carry its `failure_case` marker."""

from __future__ import annotations

import ast
from collections import defaultdict

from docs.generators.markdown import code, page, paragraph, table
from tests.compatibility.modules import ROOT

MARKER = "pytest.mark.failure_case"
INTRODUCTION = f"""
Each row is a failure that users have publicly reported for similar systems, restated as the behaviour that amends must
show. `pytest -m failure_case` runs the tests. To add a case, describe it in
`docs/generators/failure_cases_page.py` and mark its tests, as in `@{MARKER}("C1")`.
"""
CASES = {
    "Tool calls": {
        "C1": "A charge whose response was lost is made once, even if the model plans it again with another id or "
        "spelling.",
        "C2": "A task that a framework retries causes each effect once and gets its results back. A call that is "
        "intended twice happens twice.",
        "C3": "A call that is cancelled, times out or is interrupted after its effect is unknown, and success is not"
        " reported while it is.",
        "C4": "When a process is killed anywhere in a call, completed steps are undone, open ones are reconciled, "
        "and nothing waits indefinitely.",
        "C5": "While the ledger is down, no tool with side effects runs, and the agent gets an error. An unwritten "
        "outcome delays the report of success.",
        "C6": "An effect that arrives after its undo found nothing is still undone.",
        "C7": "An effect that the agent cleaned up itself is not undone again and causes no error.",
        "C8": "A result whose text sounds like an error is a success. A returned error object is not.",
        "C9": "Whatever a tool returns or raises is recorded without a crash. Input that cannot be recorded is "
        "rejected before the call.",
        "C10": "A secret appears in no topic, state, error or page, and its call is still undone.",
    },
    "Rollbacks": {
        "C11": "A failed call that the agent works around causes no rollback.",
        "C12": "A reported success is not accepted while a step is unknown, or if that step proves to have had no "
        "effect. A chat, a batch, and a job that has already returned keep their other calls instead.",
        "C13": "Fifty tasks or threads that fail at once cause one rollback, and each step is undone once.",
        "C14": "When an agent retries from a savepoint, each effect of each try is undone once.",
        "C15": "A failed child does not fail its parent. A failed parent undoes its finished children, in order.",
        "C16": "A failed workflow does not affect other workflows in the same process, whether parallel or nested.",
        "C17": "A dead agent is detected. An agent that was only slow is stopped before its next call, and its call "
        "in flight is undone.",
        "C18": "A processor outage fails no live agent. Agents that died during the outage are detected afterwards.",
        "C19": "A workflow that an operator cancels at any point in a call is undone completely.",
    },
    "Undos": {
        "C20": "If the undo's arguments were in a lost response, a probe or re-send recovers them, or an operator is "
        "asked. They are never guessed.",
        "C21": "Whatever a handler does, its attempt gets an outcome and the compensator survives.",
        "C22": "An undo whose handler is missing or was renamed becomes an incident that gives this reason.",
        "C23": '"Already refunded" counts as undone, "accepted" as pending, and no response as unknown.',
        "C24": "An undo that always fails ends in one dead letter, one incident and one page. Other undos finish, and"
        " waiting undos cost little.",
        "C25": "An undo's retry count survives restarts, and attempts of the original call do not use it up.",
        "C26": "With duplicate deliveries, or a paused or killed compensator, an undo runs once or goes to an "
        "operator.",
        "C27": "A Redis that is flushed, failed over or gone causes extra work, but no lost or repeated undo.",
        "C28": "Steps are undone in reverse order unless declared independent. Three bookings made in a loop are all"
        " undone.",
        "C29": "A before-image is restored only over the step's own write, never over a newer value.",
        "C30": "The undo whose window closes first goes first, and an operator is warned before the window closes.",
    },
    "Operators": {
        "C31": "A retry that is clicked twice, sent by two operators or replayed grants one undo.",
        "C32": "A bulk retry, of one workflow or of incidents across workflows, affects only the undos that the "
        "operator saw.",
        "C33": "When an abandoned undo is retried after its idempotency key has expired, `verify` runs first, or the "
        "operator accepts the risk.",
        "C34": "An approval that has expired, was used, came from the requester or was for other arguments is "
        "rejected with the reason. A rejected call stays rejected.",
        "C35": "A broken tool opens its circuit breaker and one incident. When the tool is fixed, all waiting undos "
        "run.",
        "C36": "While the paging service is down, pages are delayed but not lost, and undos continue. A page is "
        "repeated only when the notifier cannot tell whether the sink received it.",
    },
    "Infrastructure": {
        "C37": "An unreadable event or command is dead-lettered byte for byte, and the records around it are "
        "processed.",
        "C38": "An exception in one workflow's state machine opens an incident, and the partition continues.",
        "C39": "Records of every earlier release are processed and undone. A newer schema with added fields is read.",
        "C40": "Partitions that move at any moment cause no lost or repeated undo. `make chaos` tests this at length.",
        "C41": "After brokers restart, one by one or all at once, acknowledged records remain and processing resumes "
        "unaided. `make chaos` tests this on three brokers.",
        "C42": "The cost of an event grows with neither the length nor the number of workflows, with [a few "
        "exceptions](performance.md#growth). A 900 kB result is recorded whole, returned on resume and "
        "used for the undo; a larger one is truncated.",
    },
}


def find_marked_tests() -> dict[str, list[str]]:
    """Return the ids of the marked tests by case. The files are parsed, so their dependencies need not be installed."""
    tests = defaultdict(list)
    for path in sorted((ROOT / "tests").rglob("test_*.py")):
        source = path.read_text("utf-8")
        for node in ast.parse(source).body if MARKER in source else ():
            for decorator in getattr(node, "decorator_list", ()):
                if isinstance(decorator, ast.Call) and ast.unparse(decorator.func) == MARKER:
                    for case in map(ast.literal_eval, decorator.args):
                        tests[case].append(f"{path.relative_to(ROOT)}::{node.name}")
    return tests


def render() -> str:
    tests = find_marked_tests()
    unmatched = tests.keys() ^ {case for cases in CASES.values() for case in cases}
    assert not unmatched, f"these failure cases lack a test or a description: {sorted(unmatched)}"
    blocks = [paragraph(INTRODUCTION)]
    for heading, cases in CASES.items():
        rows = [(case, behaviour, "<br>".join(map(code, tests[case]))) for case, behaviour in cases.items()]
        blocks += [f"## {heading}", table(("Case", "Required behaviour", "Tests"), rows)]
    return page("Failure cases", blocks)
