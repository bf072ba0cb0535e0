"""Names the resources that a call has written or read, so that calls of different workflows can be compared. No I/O.

Two workflows update the same customer, and an operator then rolls back both, or only the first. To order or skip those
rollbacks, the console must know from the ledger alone that the calls used the same record.

Workflows share a resource if their calls claim the same name. A claim is a role, such as reading or writing, followed
by a name. The name is a table, a row, or the digest of a value as in `schemas.rules.data_flow`. A false match only
delays or skips a rollback, while a missed one can restore a wrong value, so a value counts as written unless the
contract shows that it is only read:

- A call writes its declared resources and its external resource ids, and a REST update the ids in its URL.
- A transaction writes its rows and the unique keys that it takes or frees. It reads the keys that its rows refer to,
  and a row in which it changes only counters. It writes a whole table if that has no primary key, an exclusion
  constraint, or a unique index that is partial or on an expression. With more than 50 rows, it writes its tables and
  those they refer to.
- With declared resources, the other values in its input are only read.
- Otherwise, a call that overwrites a record writes every value that may identify that record. If there is none, it may
  have overwritten any record of its lane.
- Any other call writes the ids in its input, unless its undo commutes or only removes what the call created.
- A call also writes the generated id that its undo takes, because a get-or-create service returns it to other calls.
- A call without an undo only reads, because no rollback changes what it did. So does one that found its effect there.

Without declared `resources`, any integer of six or more digits in the arguments counts as an id, even an amount. Two
unrelated calls for 150000 cents can therefore appear to share a resource, so that a rewind orders their workflows or
skips one. Declare the tools' `resources` to prevent that, and also if ids that all workflows share make a rewind slow.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Sequence

from amends.console.views.row_counts import RowCounts
from amends.processors.model.same_record import as_resources, named_records, record_address, record_keys
from amends.processors.model.state.step import DataFlow, Step
from amends.schemas.contract import PLAIN, Contract, Effect, is_restorable, lane_of
from amends.schemas.facts import Origin
from amends.schemas.rules.data_flow import UNKNOWN_ID, VALUE, id_digest, newly_made

READS = "r"
WRITES = "w"
OVERWRITES = "o"
"""Like `WRITES`, by a call whose undo restores a value without checking who has changed it since."""
MAKES = "m"
"""The name is new in the call's output. The call has created it, unless another workflow's output has it too."""
TABLE = "table "
ROW = "row "
ANY_RECORD = "any record of "

_NO_FLOW = DataFlow((UNKNOWN_ID,), ())
_SEPARATOR = re.compile(r"(?<=.)[/.]")
_PARENTS_MAX = 8


def role_of(claim: str) -> str:
    return claim[0]


def claimed_name(claim: str) -> str:
    return claim[1:]


def list_claims(
    step: Step,
    contract: Contract | None,
    resources: Iterable[str],
    tables: Sequence[RowCounts],
    rows: Sequence[str] = (),
    path: Collection[str] = (),
) -> list[str]:
    """Return the claims of a call.

    `resources` are its external resource ids, `rows` its database's claims, and `path` the ids in its request's URL.
    """
    flow = step.flow or _NO_FLOW
    address = record_address(step, contract)
    inputs = {name for name in flow.uses if name[:1] != VALUE}
    values = {id_digest(value) for value in address}
    # A transaction declares its whole database, and its tables are more exact.
    written = {TABLE + each.table for each in tables} or {*flow.touches, *map(id_digest, resources)}
    if named_records(step):  # a tool that writes the same object knows it only by its id
        written |= as_resources(path) | set(map(id_digest, path))
    if rows:
        written = {claimed_name(claim) for claim in rows if role_of(claim) == WRITES}
    read = (
        {claimed_name(claim) for claim in rows}
        | inputs
        | values
        | set(flow.touches)
        | {id_digest(parent) for value in address for parent in _list_parents(value)}
    )
    role = READS
    if contract is not None and contract.undo is not None:
        overwrites = contract.restores != PLAIN or is_restorable(contract)
        role = OVERWRITES if overwrites and contract.restores == PLAIN else WRITES
        if flow.touches or tables:
            pass
        elif overwrites:
            written |= (inputs - {UNKNOWN_ID}) | (values | as_resources(address) or {UNKNOWN_ID})
        elif not (contract.undo.commutes or step.generated_id):
            written |= inputs | ({id_digest("\n".join(sorted(address)))} if address else set())
            written = written or {id_digest(step.tool_name)}
        if step.generated_id:
            written.add(step.generated_id)
        if UNKNOWN_ID in written:
            written.add(ANY_RECORD + lane_of(contract))
        elif overwrites or flow.touches:
            read.add(ANY_RECORD + lane_of(contract))
    roles = dict.fromkeys(newly_made(flow.makes or (), flow.uses), MAKES)
    roles |= dict.fromkeys(read, READS) | dict.fromkeys(written, role)
    if step.origin is Origin.EXISTED:
        roles = dict.fromkeys(roles, READS)
    return sorted(role + name for name, role in roles.items() if name != UNKNOWN_ID)


def list_written(claims: Iterable[str]) -> set[str]:
    return {claimed_name(claim) for claim in claims if role_of(claim) in (WRITES, OVERWRITES)}


def is_unchecked(contract: Contract | None) -> bool:
    """Return whether a call's undo can take back later work, because it neither compares nor commutes."""
    undo = None if contract is None or contract.restores != PLAIN else contract.undo
    return undo is not None and not undo.commutes


def list_compared_names(step: Step, contract: Contract | None, claims: Iterable[str]) -> list[str]:
    """Return the names of the record that a call's undo compares. A database's undo checks its rows itself.

    There are none once the undo has found another value, because an operator has then seen that.
    """
    if contract is None or contract.restores == PLAIN or any(each.kind == "changed_since" for each in step.incidents):
        return []
    written = {
        claimed_name(claim)
        for claim in claims
        if role_of(claim) == WRITES and not claimed_name(claim).startswith((TABLE, ROW, ANY_RECORD))
    }
    return sorted(written & record_keys(step, contract) or written)


def sets_value(step: Step, contract: Contract | None) -> bool:
    """Return whether a call is known to replace a value, as a reversible tool or a declared resource's update does.

    Other calls, such as a database's, may only have moved a counter, and their undos are then right in any order.
    """
    if contract is None or not contract.captures or not is_restorable(contract):
        return False
    return contract.effect is Effect.REVERSIBLE or bool(named_records(step))


def _list_parents(path: str) -> list[str]:
    """Return the paths that lead to a path, because a write to one of them also changes it."""
    return [path[: found.start()] for found in _SEPARATOR.finditer(path)][:_PARENTS_MAX]
