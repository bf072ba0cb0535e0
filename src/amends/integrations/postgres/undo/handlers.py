"""The handlers of `postgres.transaction`. They import psycopg only when they run."""

from __future__ import annotations

import json
import logging
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import takewhile
from typing import TYPE_CHECKING, Any, NamedTuple

from amends.integrations.postgres.settings import URL, load_urls
from amends.schemas.attributes.undo_requests import CULPRIT, FINDING
from amends.schemas.later_updates import pack_evidence, unpack_evidence
from amends.schemas.rules.undo_requests import CHANGED, FINAL, DryCheck
from amends.tools import Step, current_step
from amends.tools._warned_answers import ALSO_UNDONE, InUseWithWarnings, UndoneWithWarnings
from amends.tools.answers import (
    Absent,
    AlreadyUndone,
    InUse,
    NothingToUndo,
    NotUndone,
    Present,
    ProbeAnswer,
    StillThere,
    Undone,
    Unknown,
)
from amends.tools.runner import is_dry_check

if TYPE_CHECKING:
    from amends.integrations.postgres.database import Database

logger = logging.getLogger(__name__)

# The images' text must be read and compared under the settings of `amends.capture`. The path has the
# extensions with operators: hstore, and those such as citext by which keys are compared.
SETTINGS = """
select set_config('search_path', 'pg_catalog, ' || string_agg(extnamespace::regnamespace::text, ', ') || ', pg_temp',
    true)
from pg_catalog.pg_extension e where extnamespace <> 'pg_catalog'::regnamespace and exists (
    select from pg_catalog.pg_depend where refobjid = e.oid and classid = 'pg_catalog.pg_operator'::regclass);
set local datestyle = 'ISO'; set local intervalstyle = 'postgres'; set local extra_float_digits = 3;
set local timezone = 'UTC'; set local bytea_output = 'hex'; set local lc_monetary = 'C'; set local xmloption = content;
set local array_nulls = on; set local row_security = off; set local jit = off; set local amends.tag = '';
set local statement_timeout = 0; set local lock_timeout = '20s'; set local idle_in_transaction_session_timeout = '30s'
"""
_PRUNED = "the database no longer has the log of this transaction"
_PUT_BACK = "its rows had been put back outside any workflow"
"""The evidence of such an undo. Until then, it is a dry check's mark in `remainder`."""
_NOT_TOGETHER = NotUndone("the transactions must be undone one by one", retryable=False)
_CHOICES = 'To restore only the rows without a conflict, use edit-args with {"skip_conflicts": true}'


class _Log(NamedTuple):
    """What a database holds for a tag. `remainder` describes the rows that a partial undo has left."""

    rows: int
    is_undone: bool
    remainder: str | None
    may_be_pruned: bool
    evidence: str
    warnings: dict[str, str]  # the attributes that go with `remainder`, or else with `evidence`


def probe(step: Step) -> ProbeAnswer:
    """Wait until the step's transaction has ended, and return whether it has committed."""
    from amends.integrations.postgres.database import DatabaseError

    try:
        with _closed(step) as (_, [log]):
            if log.rows:
                return Present({"rows": log.rows}, evidence=f"the database has logged the call {step.key}")
            if log.may_be_pruned:
                return Unknown(_PRUNED)
            return Absent("the database has logged nothing under its tag", final=True)  # the transaction has ended
    except DatabaseError as error:
        return Unknown(str(error), retry_after=error.retry_after)


def undo(
    step: Step, skip_conflicts: bool = False, values: Any = None
) -> Undone | AlreadyUndone | NothingToUndo | InUse | NotUndone | Unknown:
    """Restore the rows that the step's transaction changed: all of them, or none.

    With `skip_conflicts`, restore those that have no conflict. If any are left, the step is not undone, so that an
    operator decides on them and the earlier steps, which may hold their last copy, stay as they are.
    `values` has what to restore instead of the log's values, by "table.column".
    """
    from amends.integrations.postgres.database import DatabaseError
    from amends.integrations.postgres.undo.restore import Decisions, prepare_restore, restore
    from amends.integrations.postgres.undo.results import describe_remainder, describe_result
    from amends.integrations.postgres.undo.tables import (
        ConflictError,
        DefinitionError,
        RewrittenError,
    )

    if (check := current_step()._dry_check) is not None:
        return _check_dry(step, check)
    if following := current_step()._following:
        return _NOT_TOGETHER if values else _undo_together(step, *following)
    if not isinstance(values := values or {}, dict):
        return InUse('Nothing was restored, because "values" must be an object, such as {"orders.priority": 3}')
    texts = {name: each if isinstance(each, str | None) else json.dumps(each) for name, each in values.items()}
    overruled = current_step().overruled.split()
    is_committing = False
    remainder = None
    may_skip = False
    try:
        with _closed(step) as (database, [log]):
            if (answer := _answer_from_log(step, log)) is not None:
                return answer
            may_skip = log.rows > 1 and not skip_conflicts
            decisions = Decisions(overruled, skip_conflicts is True, texts, accepts_put_back=log.remainder == _PUT_BACK)
            view = prepare_restore(database)
            restored = restore(view, _tag_of(step), decisions)
            view.drop()
            if restored.example and not restored.rows:
                raise type(restored.example)(f"every row has a conflict: {restored.example}", *restored.example.checks)
            evidence, warnings = (_PUT_BACK, {}) if restored.comparison.put_back else describe_result(restored)
            if restored.skipped:
                remainder, warnings = describe_remainder(restored)
            database.execute(_build_closing(_tag_of(step), pack_evidence(evidence, warnings), remainder))
            is_committing = True
    except ConflictError as conflict:
        advice = [_CHOICES] if may_skip and not isinstance(conflict, DefinitionError) else []
        if isinstance(conflict, RewrittenError):
            advice.append("If that write was your repair, use undo-anyway. Do the same if the database was moved")
        elif not isinstance(conflict, DefinitionError):
            _note_conflict(step, conflict)
        checks = " ".join(dict.fromkeys([*conflict.checks, *overruled]))
        return InUse(". ".join([f"Nothing was restored, because {conflict}", *advice]), check=checks)
    except DatabaseError as error:
        failure = Unknown if is_committing else NotUndone
        return failure(str(error), retry_after=error.retry_after)
    if restored.updated or (remainder and restored.recounted):
        logger.warning(
            "the undo of a transaction in workflow %r needs a check: %s", current_step().workflow_id, evidence
        )
    return _answer(Undone(evidence), remainder, warnings)


def _undo_together(*offered: Step) -> Undone | NotUndone | Unknown:
    """Undo the first few of these transactions in one, or else change nothing."""
    from amends.integrations.postgres.database import DatabaseError
    from amends.integrations.postgres.undo.restore import Decisions, Restored, prepare_restore
    from amends.integrations.postgres.undo.results import describe_result
    from amends.integrations.postgres.undo.together import restore_together

    name = offered[0].input["database"]
    steps = list(takewhile(lambda it: it.input["database"] == name and "unprotected" not in it.input, offered))
    if not steps:
        return _NOT_TOGETHER
    is_committing = False
    try:
        with _closed(*steps) as (database, logs):
            waiting = takewhile(lambda pair: _answer_from_log(*pair) is None, zip(steps, logs, strict=True))
            view = prepare_restore(database)
            tags, restored = restore_together(view, [_tag_of(step) for step, _ in waiting], Decisions())
            if restored is None:
                return _NOT_TOGETHER
            view.drop()
            evidence = [describe_result(Restored(log.rows))[0] for log in logs[: len(tags)]]
            database.execute(";".join(map(_build_closing, tags, evidence)))
            is_committing = True
    except DatabaseError as error:
        failure = Unknown if is_committing else NotUndone
        return failure(str(error), retry_after=error.retry_after)
    return UndoneWithWarnings(evidence[0], attributes={ALSO_UNDONE: "\n".join(evidence[1:])})


def _build_closing(tag: str, evidence: str, remainder: str | None = None) -> str:
    """Return the statement that records an undo's result."""
    from amends.integrations.postgres.database import literal

    return (
        f"update amends.closed set is_undone = true, remainder = {literal(remainder)}, "
        f"evidence = {literal(evidence)} where tag = '{tag}'"
    )


def _check_dry(step: Step, check: DryCheck) -> Undone | InUse | NotUndone:
    """Try the undos of the request's later transactions and of this one. Commit only the marks of those put back."""
    from amends.integrations.postgres.database import DatabaseError, literal
    from amends.integrations.postgres.undo.dry_check import try_undos
    from amends.integrations.postgres.undo.tables import ConflictError, DefinitionError

    tags = [str(uuid.UUID(each)) for each in check.later_tags]
    try:
        with _closed(step) as (database, [log]):
            _lock_tags(database, tags)
            answer = _answer_from_log(step, log)
            if isinstance(answer, InUse | NotUndone):
                return answer
            if answer is None:
                tags.append(_tag_of(step))
            put_back = try_undos(database, tags, check)
        if put_back:
            with _closed(step, always_commits=True) as (database, _):
                _lock_tags(database, put_back)
                database.execute(
                    f"update amends.closed set remainder = '{_PUT_BACK}' "
                    f"where tag = any({literal(put_back)}::uuid[]) and not is_undone"
                )
    except ConflictError as conflict:
        finding = FINAL if isinstance(conflict, DefinitionError) else CHANGED
        return InUseWithWarnings(str(conflict), attributes={CULPRIT: conflict.tag or _tag_of(step), FINDING: finding})
    except DatabaseError as error:
        return NotUndone(str(error), retry_after=error.retry_after)
    return Undone()


def _answer_from_log(step: Step, log: _Log) -> Undone | AlreadyUndone | NothingToUndo | InUse | NotUndone | None:
    """Return the answer if there are no rows to restore. Raises a DefinitionError if some writes were not logged."""
    from amends.integrations.postgres.undo.tables import require_overruled

    if log.is_undone:
        return _answer(AlreadyUndone(log.evidence), log.remainder, log.warnings)
    if _is_lost(step, log):
        return NotUndone(f"{_PRUNED}, or has lost it in a failover", retryable=False)
    if not log.rows:
        return NothingToUndo("the database has logged nothing under its tag")
    if unprotected := step.input.get("unprotected"):
        unlogged = [f"the transaction also has {'; '.join(unprotected)}"]
        advice = "Revert that yourself, and use undo-anyway for the rest"
        require_overruled(unlogged, current_step().overruled.split(), advice)
    return None


def _answer(
    success: Undone | AlreadyUndone, remainder: str | None, warnings: dict[str, str]
) -> Undone | AlreadyUndone | NothingToUndo | InUse:
    """Return the answer of an undo that has committed, which is a success only if it has left no rows."""
    if success.evidence == _PUT_BACK:
        return NothingToUndo(_PUT_BACK)
    if remainder:
        return InUseWithWarnings(remainder, attributes=warnings) if warnings else InUse(remainder)
    return UndoneWithWarnings(success.evidence, attributes=warnings) if warnings else success


def _note_conflict(step: Step, conflict: Exception) -> None:
    """Keep the first conflict, so that `outside_writes` can tell an operator's repair from the writes before it."""
    from amends.integrations.postgres.database import DatabaseError, literal

    with suppress(DatabaseError), _closed(step) as (database, _):  # if this fails, a repair needs undo-anyway
        database.execute(
            f"update amends.closed set evidence = {literal(str(conflict))} "
            f"where tag = '{_tag_of(step)}' and evidence is null"
        )


def verify(step: Step) -> Undone | StillThere | Unknown:
    """Wait for an undo that is still running, and return whether one has restored all rows."""
    from amends.integrations.postgres.database import DatabaseError

    try:
        with _closed(step) as (_, [log]):
            remains = bool(log.remainder) if log.is_undone else log.rows or _is_lost(step, log)
            if remains:
                return StillThere()
            return UndoneWithWarnings(log.evidence, attributes=log.warnings) if log.warnings else Undone(log.evidence)
    except DatabaseError as error:
        return Unknown(str(error), retry_after=error.retry_after)


def _is_lost(step: Step, log: _Log) -> bool:
    """Return whether the step may have logged more rows than the database has."""
    recorded = sum(sum(counts.values()) for counts in (step.input.get("tables") or {}).values())
    if isinstance(step.output, dict):  # a proxy's step, or a probed one, has the count in its output
        recorded = max(recorded, step.output.get("rows") or 0)
    return log.rows < recorded if log.rows else log.may_be_pruned or (step.output_known and recorded > 0)


def _tag_of(step: Step) -> str:
    return str(uuid.UUID(step.input["tag"]))


def _lock_tags(database: Database, newest_first: list[str]) -> None:
    """Close tags, and lock them oldest first. Checks and undos do so before they lock rows, and so take turns.

    Unlike advisory locks, these need no room in the server's lock table.
    """
    database.execute(
        f"insert into amends.closed select unnest('{{{','.join(reversed(newest_first))}}}'::uuid[]) "
        "on conflict (tag) do update set is_undone = true where false"
    )


@contextmanager
def _closed(*steps: Step, always_commits: bool = False) -> Iterator[tuple[Database, list[_Log]]]:
    """Begin a transaction in which nothing more can be written under the steps' tags. A dry check rolls it back.

    The steps are newest first. Yields the connection and their logs.
    """
    from amends.integrations.postgres.database import literal

    tags = list(map(_tag_of, steps))
    listed = f"unnest({literal(tags)}::uuid[]) with ordinality t (tag, place)"
    rolls_back = is_dry_check() and not always_commits
    with _connect_to(steps[0].input["database"]) as database, database.transaction(force_rollback=rolls_back):
        database.execute(f"set transaction isolation level read committed, read write; {SETTINGS}")
        if is_dry_check():  # a user waits, and other users' checks wait behind it
            database.execute("set local lock_timeout = '5s'")
        lock = "pg_advisory_xact_lock(hashtextextended(tag::text, 0))"
        database.execute(f"select {lock} from {listed} order by place desc")
        _lock_tags(database, tags)
        found = database.execute(
            "select (select count(*) from amends.changes where tag = t.tag), is_undone, remainder, "
            "tag < amends.oldest_tag(), coalesce(evidence, '') "
            f"from {listed} join amends.closed using (tag) order by place"
        )
        yield database, [_Log._make([*fields, *unpack_evidence(stored)]) for *fields, stored in found]


@contextmanager
def _connect_to(name: str) -> Iterator[Database]:
    """Connect to the configured database that has this name. A step never chooses an address."""
    from amends.integrations.postgres.database import DatabaseError, connect, fetch_one, is_installed

    why = (
        f"{URL} does not name the database {name}, or its log was deleted by an uninstall. If the database has moved, "
        "give the copy that name and the data of the schema amends, and retry"
    )
    is_found = False
    for url in load_urls():
        try:
            with connect(url, keeps=True) as database:
                if is_installed(database) and fetch_one(database, "select amends.database()")[0] == name:
                    is_found = True
                    yield database
                    return
        except DatabaseError as error:
            if is_found:
                raise
            why = f"the database {name} was not found through {URL}: {error}"
    raise DatabaseError(why)
