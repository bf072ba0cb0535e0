"""Makes a COMMIT, or a statement that cannot be undone, as a step of its workflow.

The ledger acknowledges the step just before the COMMIT. If the ledger has not answered after two seconds, the
transaction is rolled back to release its locks, and the commit raises `LedgerUnavailable` or `LedgerUncertain`. A
transaction whose workflow is known to have failed, or that has the writes of two workflows, is rolled back and
raises `Rejected`. The ledger gets the tables and their row counts, which the console and `amends workflows show`
display, and the rows stay in the database. For a rewind's order, it also gets keyed hashes of the rows' keys.

Statements that follow a COMMIT or ROLLBACK in the same text are recorded only after they have run. If the ledger does
not answer then, they raise `OutcomeUnknown`. Do not repeat them.

The ledger gets the message of any exception that fails a workflow, also of a database error. amends removes the row
that a constraint violation quotes, but not the value of a failed cast, a trigger's message or the SQL.
"""

from __future__ import annotations

import asyncio
import contextvars
import functools
import logging
import threading
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import replace
from typing import Any
from uuid import UUID

from amends.integrations._changed_rows import finding_changed
from amends.integrations._unclassified import Unclassified
from amends.integrations.outgoing.steps import (
    Outcome,
    OutgoingCall,
    Verdict,
    make_call,
    make_call_async,
    unclassified_tool,
)
from amends.integrations.postgres.fitting import count_leases, fit_contract
from amends.integrations.postgres.link import Action, Flow, Link, sqlstate_of
from amends.integrations.postgres.transactions import TRANSACTION, Summary, Transaction, Writer, new_tag
from amends.schemas.attributes.contracts import NO_UNDO
from amends.tools.calling.blocks import Binding, find_owner
from amends.tools.calling.transaction_guards import GUARDS
from amends.tools.contracts.catalog import Catalog
from amends.tools.definition.tool import Tool
from amends.tools.errors import LedgerUnavailable, LedgerUncertain, OutcomeUnknown, Rejected

logger = logging.getLogger(__name__)

UNPROTECTED = "postgres.unprotected"
"""The name of the unclassified step for a transaction that has no logged rows."""

LEDGER_WITHIN_S = 2
"""How long a transaction keeps its row locks while the ledger has not acknowledged its step."""

_TICKS = 20
"""That time is counted in ticks. A blocked event loop or a stalled process then uses up only one of them, because the
ledger's answer may have been waiting for it all along."""

_OUTSIDE_WORKFLOW = "AM001"
_MAY_HAVE_COMMITTED = ("08", "40003", "57", "58", "XX")  # the beginnings of SQLSTATEs


def record_commit(link: Link, owner: Writer, transaction: Transaction, summary: Summary, send: Action) -> Flow[Any]:
    """Record a transaction and commit it with `send`. Raises an `AmendsError` if that was not called."""
    policy = owner.rules.unclassified
    unprotected = [] if policy is Unclassified.ALLOW else summary.unprotected
    if unprotected:
        _admit(owner, "; ".join(unprotected))
    arguments: dict[str, Any] = {"tag": transaction.tag, **({"unprotected": unprotected} if unprotected else {})}
    if summary.tables:
        tool = _fit_tool(owner.rules.catalog, count_leases(summary.rows), summary.keep_ms)
        arguments = {"tables": summary.tables, "database": summary.database, **arguments}
        arguments |= {"claims": summary.claims} if summary.claims else {}
        transaction.guards.add_running()
        if transaction.guards.calls:
            tool = transaction.guards.attach_to(tool)
            arguments[GUARDS] = [list(each) for each in transaction.guards.calls]
    else:
        tool = _unprotected_tool("; ".join(unprotected))
    judge = functools.partial(_judge_commit, {"rows": summary.rows})
    label = transaction.guards.label
    if not owner.handle.is_enforced:
        return (yield _build_action(link, owner, tool, arguments, lambda _: send(), judge, label))
    deadline = _AsyncDeadline(link) if link.is_async else _Deadline(link)
    try:
        return (yield _build_action(link, owner, tool, arguments, lambda _: deadline.send_in_time(send), judge, label))
    except Exception:
        yield deadline.finish  # its rollback must not overlap the caller's next statement
        raise
    finally:
        deadline.cancel()


def record_unprotected(link: Link, writer: Writer, why: str, send: Action | None = None) -> Flow[Any]:
    """Send a statement as an unclassified step. Without `send`, record one that has already run."""
    if writer.rules.unclassified is Unclassified.ALLOW:
        return None if send is None else (yield send)
    _admit(writer, why, has_run=send is None)
    action = send or (functools.partial(asyncio.sleep, 0) if link.is_async else lambda: None)
    arguments = {"tag": new_tag(), "unprotected": [why]}
    tool = _unprotected_tool(why)
    try:
        return (yield _build_action(link, writer, tool, arguments, lambda _: action(), _judge_statement))
    except (LedgerUnavailable, LedgerUncertain) as error:
        if send is not None:
            raise
        # These errors invite a retry, which would write twice.
        unknown = OutcomeUnknown(f"The SQL has run, but the ledger did not record it, and amends cannot undo {why}.")
        unknown.what_to_do = "Don't repeat it: check in the database what it has committed."
        raise unknown from error


def _admit(writer: Writer, why: str, *, has_run: bool = False) -> None:
    if writer.rules.unclassified is Unclassified.BLOCK and writer.handle.is_enforced and not has_run:
        error = Rejected(f"The PostgreSQL transaction could not be undone, because it has {why}.", which="unclassified")
        error.what_to_do = "Nothing was committed. `amends postgres check` names the tables that are not covered."
        raise error
    logger.warning("amends cannot undo %s, so a rollback of workflow %r would need an operator", why, writer.id)


@functools.lru_cache(maxsize=256)
def _unprotected_tool(why: str) -> Tool:
    tool = unclassified_tool(UNPROTECTED, Unclassified.RECORD)
    assert tool is not None
    return tool._with_contract(replace(tool.contract, attributes={**tool.contract.attributes, NO_UNDO: why}))


@functools.lru_cache(maxsize=256)
def _fit_tool(catalog: Catalog, leases: int, keep_ms: int) -> Tool:
    """Return the tool with enough time for its undo, and with an undo window that ends before the log is pruned."""
    tool = catalog.resolve(TRANSACTION).tool
    return tool._with_contract(fit_contract(tool.contract, leases, keep_ms))


def _build_action(
    link: Link,
    writer: Writer,
    tool: Tool,
    arguments: dict[str, Any],
    send: Callable[[str], Any],
    judge: Callable[[Any, Exception | None], Outcome],
    label: str = "",
) -> Action:
    call = OutgoingCall(tool, arguments, send, judge, _refuse_replay, label=label)

    def inside() -> AbstractContextManager[None]:
        return nullcontext() if find_owner() is writer.runner else Binding(writer.runner)

    def find_changed(tags: list[str]) -> Any:
        listed = ",".join(str(UUID(tag)) for tag in tags)  # they come from the ledger, and must not become SQL
        return link.fetch(f"select amends.list_changed_tables('{{{listed}}}')")

    def make() -> Any:
        with inside(), finding_changed(find_changed):
            return make_call(call)

    async def make_async() -> Any:
        with inside(), finding_changed(find_changed):
            return await make_call_async(call)

    return make_async if link.is_async else make


def _refuse_replay(_: object) -> None:
    raise AssertionError("each transaction has a tag of its own, so no step is answered from the record")


def _judge_commit(output: dict[str, int], _: object, error: Exception | None) -> Outcome:
    """Classify a COMMIT. Only an error's SQLSTATE is recorded, because its message can quote rows."""
    if error is None:
        return Outcome(Verdict.SUCCEEDED, output)
    if isinstance(error, LedgerUnavailable):
        return Outcome(Verdict.REFUSED, reason="it was rolled back, because the ledger answered too late")
    if (state := sqlstate_of(error)) and not state.startswith(_MAY_HAVE_COMMITTED):
        return Outcome(Verdict.REFUSED, reason=f"PostgreSQL refused the COMMIT with SQLSTATE {state}")
    return Outcome(Verdict.UNKNOWN, reason=f"the COMMIT ended with {type(error).__name__}")


def _judge_statement(_: object, error: Exception | None) -> Outcome:
    if error is None:
        return Outcome(Verdict.SUCCEEDED)
    if sqlstate_of(error) == _OUTSIDE_WORKFLOW:
        return Outcome(Verdict.REFUSED, reason="the guard refused its first write")
    return Outcome(Verdict.UNKNOWN, reason=f"it ended with {type(error).__name__}, and may have committed a part")


def _too_late() -> LedgerUnavailable:
    return LedgerUnavailable(
        f"The PostgreSQL transaction was rolled back to release its locks, because the ledger did not acknowledge its "
        f"step within {LEDGER_WITHIN_S} s."
    )


class _Deadline:
    """Rolls a transaction back from another thread, while its own thread is still waiting for the ledger."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._has_passed = False
        self._cancelled = threading.Event()
        self._timer = threading.Thread(target=contextvars.copy_context().run, args=[self._count_down], daemon=True)
        self._timer.start()

    def _count_down(self) -> None:
        for _ in range(_TICKS):
            if self._cancelled.wait(LEDGER_WITHIN_S / _TICKS):
                return
        self._has_passed = True
        with suppress(Exception):
            self._link.roll_back()

    def cancel(self) -> None:
        self._cancelled.set()
        self._timer.join()

    finish = cancel

    def send_in_time(self, send: Action) -> Any:
        self.cancel()
        if self._has_passed:
            raise _too_late()
        return send()


class _AsyncDeadline:
    """Async version of `_Deadline`."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._rollback: asyncio.Task[None] | None = None
        self._count_down(_TICKS)

    def _count_down(self, ticks: int) -> None:
        if ticks:
            self._timer = asyncio.get_running_loop().call_later(LEDGER_WITHIN_S / _TICKS, self._count_down, ticks - 1)
        else:
            self._rollback = asyncio.create_task(self._roll_back())

    async def _roll_back(self) -> None:
        with suppress(Exception):
            await self._link.roll_back()

    def cancel(self) -> None:
        self._timer.cancel()

    async def finish(self) -> None:
        self.cancel()
        if self._rollback is not None:
            await self._rollback

    async def send_in_time(self, send: Callable[[], Awaitable[Any]]) -> Any:
        await self.finish()
        if self._rollback is not None:
            raise _too_late()
        return await send()
