"""Reports whether the writes of a job's or a chat's tool are committed, if they are in its caller's transaction.

Such a write is no step of its own, because the tool's undo answers for it. But a retry must not replay the tool's
result if the write was rolled back (`producers.deduplication.open_writes`).

The server counts these writes in a setting that is local to the transaction. A return to a savepoint then lowers the
count to the writes that remain, however a driver sends it.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from amends.integrations.postgres.link import Flow, Link
from amends.integrations.postgres.statements import find_control, is_likely_read
from amends.producers.extension import find_handle
from amends.tools.calling.blocks import find_owner
from amends.tools.runner import find_step

_COUNT = "coalesce(nullif(pg_catalog.current_setting('amends.tool_writes', true), ''), '0')"
_ADD_ONE = (
    f"select pg_catalog.set_config('amends.tool_writes', ({_COUNT}::int + 1)::text, true) "
    "where pg_catalog.txid_current_if_assigned() is not null"
)


def note_statement(link: Link, text: str) -> Flow[None]:
    """Note a statement that has succeeded, if it may be a tool's first write in an open transaction."""
    state = link.state
    step = find_step()
    if step is None or not step.attempt or step.step_id == state.last_writer:
        return
    handle = find_handle(find_owner())
    if handle is None or not handle.follows_transactions or step.workflow_id != handle.config.workflow_id:
        return
    if state.transaction is not None and state.transaction.is_wrapper:
        return
    if is_likely_read(text) or find_control(text) or link.is_pipelined() or not link.in_transaction():
        return
    if count := (yield partial(link.fetch, _ADD_ONE)):
        _drop_writes(link, int(count) - 1)
        state.tool_writes.append(handle.begin_write(step.step_id))
        state.last_writer = step.step_id


def count_remaining(link: Link) -> Flow[int]:
    """Return how many of the tools' writes a commit would keep."""
    if link.state.tool_writes and link.in_transaction():
        with suppress(Exception):  # the COMMIT of a failed transaction rolls it back
            return int((yield partial(link.fetch, f"select {_COUNT}")))
    return 0


def end_writes(link: Link, *, committed: int) -> None:
    """Report the end of the transaction, which has kept this many of the writes."""
    _drop_writes(link, committed)
    while link.state.tool_writes:
        link.state.tool_writes.pop()(True)
    link.state.last_writer = ""


def _drop_writes(link: Link, remaining: int) -> None:
    while len(link.state.tool_writes) > remaining:
        link.state.tool_writes.pop()(False)
