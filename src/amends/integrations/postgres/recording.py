"""The flows that tag a workflow's transactions and record each one that has written, just before it commits.

    SET LOCAL amends.tag -> the caller's statements -> amends.prepare_commit -> STARTED -> COMMIT -> SUCCEEDED

The tag is local to the transaction, so it cannot reach another user of a pooled connection. The server says what was
written, so a read costs no ledger write and no SQL is parsed.

In autocommit mode, amends wraps each statement in a transaction. A query then takes two round trips: BEGIN and the tag
go with it, if the driver can send them together, and the check that it has not written goes with COMMIT.
"""

from __future__ import annotations

import functools
import json
import logging
from collections.abc import Generator
from contextlib import suppress
from typing import Any

from amends.integrations._unclassified import Unclassified
from amends.integrations.postgres import tool_writes
from amends.integrations.postgres.link import Action, Flow, Link, SendAfter, sqlstate_of
from amends.integrations.postgres.statements import (
    Control,
    find_control,
    find_controls,
    is_likely_read,
    is_maintenance,
    name_command,
)
from amends.integrations.postgres.steps import record_commit, record_unprotected
from amends.integrations.postgres.transactions import (
    Summary,
    Transaction,
    Writer,
    choose_owner,
    find_writer,
    new_tag,
    read_summary,
)
from amends.producers.extension import WorkflowHandle
from amends.producers.extension.model import AwaitStatus, Effect
from amends.tools.errors import Rejected

logger = logging.getLogger(__name__)

_IN_FAILED_TRANSACTION = "25P02"
_NEEDS_OWN_TRANSACTION = ("25001", "2D000")  # such as VACUUM, or a procedure that commits
_COMMITTED_NOTHING = ("AM", "0A000", "08", "57P", "25P03")  # the COMMIT was refused, or the connection is lost
_TWO_PHASE = "The PostgreSQL transaction was rolled back, because amends cannot record a two-phase commit."
_STALE_STATEMENT = "InvalidCachedStatementError"  # asyncpg prepares it again, but only outside a transaction
_HAS_WRITTEN = "pg_catalog.txid_current_if_assigned() is not null"
_ONLY_READ = f"select 'yes' where not {_HAS_WRITTEN}"
_FIRST_LOOK = (
    "select pg_catalog.json_build_array(pg_catalog.to_regprocedure('amends.prepare_commit(uuid)') is not null, "
    f"{_HAS_WRITTEN}, exists (select from pg_catalog.pg_extension where extname = 'dblink'))::text"
)
# Only an error can stop the COMMIT in the same text. This works in a database without amends too.
_COMMIT_IF_UNWRITTEN = f"""savepoint amends_read; do $$ begin
    if {_HAS_WRITTEN} or exists (table pg_catalog.pg_foreign_table) and exists (
        select from pg_catalog.pg_locks where pid = pg_catalog.pg_backend_pid() and mode = 'RowExclusiveLock')
        or exists (select from pg_catalog.pg_extension where extname = 'dblink') -- for the warning of `_summarize`
    then
        raise 'amends: a query may have written, and is checked before it commits. Nothing has failed.';
    end if;
end $$; commit"""


def statement(
    link: Link, text: str, send: Action, send_after: SendAfter | None = None, *, may_repeat: bool = True
) -> Flow[Any]:
    """Run the caller's statement, which `send` sends."""
    control = find_control(text)
    if control is Control.COMMIT:
        return (yield from commit(link, send))
    if control is Control.SAVEPOINT and (link.in_transaction() or not link.is_autocommit()):
        control = None  # tag the transaction first, so that a return to the savepoint keeps the tag
    if control is not None:
        return (yield from pass_control(link, send, ends=control is Control.ROLLBACK))
    try:
        result = yield from _send_tagged(link, text, send, send_after)
    except GeneratorExit:
        raise
    except BaseException as error:
        code = sqlstate_of(error)
        if code and not code.startswith(_COMMITTED_NOTHING) and not link.in_transaction() and find_controls(text):
            yield from end_statement(link, text)  # it failed after its own COMMIT
        wrapper = yield from fail_statement(link)
        if wrapper is not None and may_repeat and type(error).__name__ == _STALE_STATEMENT:
            return (yield from statement(link, text, send, may_repeat=False))
        if wrapper is None or code not in _NEEDS_OWN_TRANSACTION:
            raise
    else:
        yield from end_statement(link, text)
        return result
    if is_maintenance(text):
        return (yield send)
    why = f"the command {name_command(text)}, which cannot run inside a transaction"
    return (yield from record_unprotected(link, wrapper.writers[0], why, send))


def _send_tagged(link: Link, text: str, send: Action, send_after: SendAfter | None) -> Flow[Any]:
    """Send a statement under its tag. If it has only read, also end the transaction that amends began for it."""
    commands, setting = yield from _plan_tag(link, text)
    transaction = link.state.transaction
    if transaction is None:
        return (yield send)
    may_shorten = transaction.is_wrapper and not link.state.writes_in_queries and not link.is_pipelined()
    is_read = may_shorten and is_likely_read(text)
    if is_read and send_after is not None:
        result = yield functools.partial(send_after, commands)
        transaction.setting = setting
    else:
        yield from _send_tag(link, commands, setting)
        result = yield send
    yield link.settle
    if is_read:
        yield from _commit_if_unwritten(link)
    return result


def _commit_if_unwritten(link: Link) -> Flow[None]:
    try:
        yield functools.partial(link.execute, _COMMIT_IF_UNWRITTEN)
    except Exception as error:
        if not sqlstate_of(error) or not link.in_transaction():
            raise
        link.state.writes_in_queries = True  # each such error is a line in the server's log
        yield functools.partial(link.execute, "rollback to amends_read", "release amends_read")
    else:
        link.state.transaction = None


def pass_control(link: Link, send: Action, *, ends: bool) -> Flow[Any]:
    """Send something that may take back the tag. If it `ends` the transaction, it is a rollback."""
    yield from fail_statement(link)  # a second cancellation can interrupt the rollback of a wrapper
    link.state.last_writer = ""
    if ends or not link.in_transaction():
        link.state.transaction = None
        tool_writes.end_writes(link, committed=0)
    elif link.state.transaction is not None:
        link.state.transaction.setting = None
    return (yield send)


def begin_block(link: Link, send: Action) -> Flow[Any]:
    """Send a driver's own BEGIN or SAVEPOINT."""
    yield from fail_statement(link)
    if not link.in_transaction():
        link.state.transaction = None
    yield from _check_tag(link)
    return (yield send)


def _check_tag(link: Link) -> Flow[None]:
    """Note a tag that the caller's SQL has removed, before a new one or a return to a savepoint can hide that."""
    if (transaction := link.state.transaction) is not None and transaction.setting:
        found = yield functools.partial(link.fetch, "select pg_catalog.current_setting('amends.tag', true)")
        if found != transaction.setting:
            transaction.has_lost_tag = True
            transaction.setting = None


def begin_statement(link: Link) -> Flow[None]:
    """Make sure that the next statement runs under the tag of its workflow, or under none. Call `fail_statement` if
    this raises.
    """
    commands, setting = yield from _plan_tag(link)
    yield from _send_tag(link, commands, setting)


def _send_tag(link: Link, commands: list[str], setting: str) -> Flow[None]:
    if commands and link.state.transaction is not None:
        yield functools.partial(link.execute, *commands)
        link.state.transaction.setting = setting


def _plan_tag(link: Link, text: str = "") -> Flow[tuple[list[str], str]]:
    """Return the commands that must precede the next statement, and the `amends.tag` that they set."""
    state = link.state
    writer = find_writer()
    if writer is None and state.transaction is None:
        return [], ""
    if writer is not None and writer.is_open and not is_likely_read(text):
        if writer.handle.is_unstarted:
            start = writer.handle.run_async if link.is_async else writer.handle.run
            yield functools.partial(start, writer.handle.start_flow())  # at the commit, it would hold the rows' locks
        writer.handle.note_intercepted_sql()
    yield link.settle
    yield from fail_statement(link)  # a second cancellation can interrupt the rollback of a wrapper
    is_open = link.in_transaction()
    if state.transaction is None or not is_open:
        state.transaction = None if writer is None else Transaction(new_tag(writer))
    if (transaction := state.transaction) is None:
        return [], ""
    if transaction.changes_hands(writer) and (yield functools.partial(link.fetch, _ONLY_READ)):
        # A reader's outcome must not decide about later writes.
        transaction = state.transaction = Transaction(new_tag(writer))
    if (setting := transaction.enlist(writer)) == transaction.setting:
        return [], setting
    yield from _check_tag(link)
    transaction.setting = None
    commands = [f"set local amends.tag = '{setting}'" if setting else "set local amends.tag to default"]
    if writer is not None and not writer.handle.is_enforced:
        commands.append("set local amends.observe = on")
    elif writer is not None and writer.is_open:
        run = writer.handle.run_async if link.is_async else writer.handle.run
        yield functools.partial(run, _await_start(writer.handle))
    transaction.is_wrapper = not is_open and link.is_autocommit()
    if transaction.is_wrapper:
        commands.insert(0, "begin")
    return commands, setting


def _await_start(handle: WorkflowHandle) -> Generator[Effect, Any]:
    """Wait for the processor and the gate now, so that no row is locked meanwhile."""
    yield AwaitStatus()
    if (gate := handle.gate_flow()) is not None:
        yield from gate


def fail_statement(link: Link) -> Flow[Transaction | None]:
    """Roll back the transaction if amends began it, and return it in that case."""
    transaction = link.state.transaction
    if transaction is None or not transaction.is_wrapper:
        return None
    yield from _roll_back(link)
    link.state.transaction = None
    return transaction


def end_statement(link: Link, text: str) -> Flow[None]:
    """Commit the transaction of a successful statement if amends began it."""
    yield from tool_writes.note_statement(link, text)
    transaction = link.state.transaction
    if transaction is None:
        return
    controls = find_controls(text)
    was_tagged = bool(transaction.setting)
    has_ended = Control.COMMIT in controls or Control.ROLLBACK in controls
    if not link.in_transaction():
        link.state.transaction = None
        has_ended = True
    if has_ended:
        transaction.setting = None
    elif {Control.SAVEPOINT, Control.ROLLBACK_TO} & {*controls, find_control(text)}:
        yield from _check_tag(link)
    if link.state.transaction is None or Control.BEGIN in controls:
        transaction.is_wrapper = False
    # The database would have refused a COMMIT after a logged write, but not before one.
    if has_ended and was_tagged and (writer := find_writer()) is not None:
        yield from record_unprotected(link, writer, "any statements after a COMMIT or ROLLBACK in the same text")
    if transaction.is_wrapper:
        yield from commit(link, functools.partial(link.execute, "commit"))


def commit(link: Link, send: Action, *, is_two_phase: bool = False) -> Flow[Any]:
    """Record the transaction if it has written, and commit it with `send`. If that fails, roll it back."""
    remaining = yield from tool_writes.count_remaining(link)
    result = yield from _record_and_commit(link, send, is_two_phase=is_two_phase)
    tool_writes.end_writes(link, committed=remaining)
    return result


def _record_and_commit(link: Link, send: Action, *, is_two_phase: bool) -> Flow[Any]:
    if (transaction := link.state.transaction) is None:
        return (yield send)
    try:
        yield link.settle
        is_used = transaction.writers and link.in_transaction()
        summary = (yield from _summarize(link, transaction)) if is_used else None
        owner = None if summary is None else _find_owner(transaction, summary)
        if is_two_phase and owner is not None and owner.handle.is_enforced:
            raise Rejected(_TWO_PHASE, which="transaction")
        result = (
            (yield send)
            if summary is None or owner is None
            else (yield from record_commit(link, owner, transaction, summary, send))
        )
    except GeneratorExit:
        raise
    except BaseException:
        transaction.is_wrapper = True  # so that the next statement completes an interrupted rollback
        yield from fail_statement(link)
        raise
    link.state.transaction = None
    return result


def _summarize(link: Link, transaction: Transaction) -> Flow[Summary | None]:
    """Ask the server what the transaction has written. Return None if there is nothing to record."""
    state = link.state
    try:
        if not state.is_installed:
            is_installed, has_written, has_dblink = json.loads((yield functools.partial(link.fetch, _FIRST_LOOK)))
            if has_dblink:
                _warn_of_dblink()
            if not is_installed:
                why = "a write to a database without `amends postgres install`"
                return Summary(transaction.writers, {}, [why]) if has_written else None
        state.is_installed = False  # until it has answered
        query = f"select amends.prepare_commit('{transaction.tag}') where {_HAS_WRITTEN} or amends.has_foreign_write()"
        text = yield functools.partial(link.fetch, query)
        state.is_installed = True
    except Exception as error:
        if sqlstate_of(error) == _IN_FAILED_TRANSACTION:  # its COMMIT rolls it back
            return None
        raise
    return None if text is None else read_summary(text, transaction)


def _find_owner(transaction: Transaction, summary: Summary) -> Writer | None:
    if not summary.tables and (not summary.unprotected or summary.writers[0].rules.unclassified is Unclassified.ALLOW):
        return None
    try:
        owner = choose_owner(summary.writers, [*filter(None, [find_writer()]), *transaction.writers])
    except Rejected:
        if summary.writers[0].handle.is_enforced:
            raise
        return None
    if owner is None:
        _warn_of_late_commit()
    return owner


@functools.cache
def _warn_of_late_commit() -> None:
    logger.warning(
        "a PostgreSQL transaction was committed after its workflow had succeeded, so it is not a step, and a later "
        "rollback by an operator would not undo it. Commit inside the workflow."
    )


@functools.cache
def _warn_of_dblink() -> None:
    logger.warning(
        "a workflow uses a PostgreSQL database that has the extension dblink. amends cannot see writes through it, so "
        "a rollback leaves them in place. Make such writes in a declared tool, or on a connection of their own."
    )


def _roll_back(link: Link) -> Flow[None]:
    with suppress(Exception):
        yield link.settle  # a cancelled BEGIN may not have been answered yet
    with suppress(Exception):  # the server rolls back for a connection that is lost
        if link.in_transaction():
            yield link.roll_back
