"""Evaluate a contract's conditions on a call: whether it destroys data, and whether its effect was already there.

A condition that cannot be evaluated gets the answer that does no harm: the call may have destroyed data, and it is
unclear who made the effect.

If the result lacks a field that `existed_when` reads, or the field has another type, amends logs a warning and leaves
the undo to an operator. An operator also decides if `unclear_when` or `in_use_when` does not fit a response. For a
field that the service may omit, write ``not_null(output.existed, `false`)``, or compare it with `` `null` ``.

If a response is lost, a retry that says "it existed" may have found the first try's work or someone else's. The
workflow can still succeed, but a rollback opens an `undo_withheld` incident. A condition that reads only `captured`
avoids that, because it is evaluated before the call. A probe that finds an object which could be another caller's
answers `Present(output, origin="unclear")`, or matches `unclear_when` in a file.

Between workflows, generated ids are compared only for a parent and its children in one process, so declare
`existed_when` wherever the service shows it.

A later call counts as destroying data if it is irreversible or unclassified, or if its undo compares before it
restores. Override that with `destroys_data` on its tool: `False` for an email, `True` for a deletion, or a condition
over `input` and `captured`. An intercepted request without a contract counts as declaring it if it is a `DELETE`, or an
AWS method such as `delete_message`.

Set `deletes_data` also on an undo that `covers` a call whose undo deletes data, because amends infers that only within
one workflow. The `undo_withheld` incident closes by itself if the destroying call is undone after all. Other undos,
such as refunds, continue meanwhile.
"""

from __future__ import annotations

from typing import Final

from amends.schemas.contract import Contract
from amends.schemas.facts import Origin
from amends.schemas.payload.codec import decoded_form
from amends.tools.arguments.expressions import MISSING, evaluate_condition, needs_outcome_for, paths_read
from amends.tools.arguments.misfits import judge_existed_when

ALWAYS: Final = "`true`"
NEVER: Final = "`false`"


def destroys_data(contract: Contract, input: object, captured: object) -> bool | None:
    """Return whether the call destroys data, or None if its contract does not say."""
    if not contract.destroys_data:
        return None
    root = {"input": decoded_form(input), "captured": captured}
    return evaluate_condition(contract.destroys_data, root) is not False


def find_origin(contract: Contract, input: object, captured: object, output: object = MISSING) -> Origin:
    """Return which call made the effect, as far as `existed_when` and the known values show."""
    if not contract.existed_when or (output is MISSING and needs_outcome_for(contract.existed_when)):
        return Origin.OWN
    known = None if output is MISSING else decoded_form(output)
    root = {"input": decoded_form(input), "captured": captured, "output": known}
    return judge_existed_when(contract.tool_name, contract.existed_when, root)


def find_probed_origin(contract: Contract, input: object, captured: object, output: object) -> Origin:
    """Return which call made an effect that a probe has found and claims for the call.

    A probe's output is a later reading of the object, not the call's response. It may lack the field that
    `existed_when` reads, and a flag such as `created: false` may describe the probe's own request.
    """
    paths = paths_read(contract.existed_when) if contract.existed_when else ()
    fields = [path[1:] for path in paths if path[:1] == ("output",)]
    if output is not MISSING and not all(_has_field(decoded_form(output), field) for field in fields):
        return Origin.OWN
    origin = find_origin(contract, input, captured, output)
    is_flag = bool(fields) and all(path[:1] != ("captured",) for path in paths)
    return Origin.UNCLEAR if origin is Origin.EXISTED and is_flag else origin


def _has_field(value: object, path: tuple[str, ...]) -> bool:
    """Whether a path leads to a value, or into one that was not recorded."""
    if not path or not isinstance(value, dict):
        return not path or value is not None
    return path[0] in value and _has_field(value[path[0]], path[1:])
