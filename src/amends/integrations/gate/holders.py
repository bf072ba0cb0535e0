"""The check that no other workflow holds the same resources.

The `resources` check is advisory: it takes no lock, and the console lags behind the ledger, so two workflows can both
pass it.

The gate asks the console at `AMENDS_CONSOLE__URL`, with `AMENDS_CONSOLE__TOKEN`, which workflows have named the same
resources or recorded them as external resource ids. `Gate(resources=["in_123"])` asks about further ids. Such a
workflow holds the resource while it is open and for five minutes afterwards (`recent`). A workflow that was rolled back
completely does not count, and neither do the workflow's own parents, children and siblings.

The check fails if there is no console, or the console has not caught up. Give agents only a `viewer` token, and note
that it can read every workflow. Each console answers up to 1,000 of these checks a second for one token, which is 50
times its usual rate limit.
"""

from __future__ import annotations

import functools
from collections.abc import Iterable, Mapping
from dataclasses import replace

from amends.compensators.declarative.templating import evaluate_or_none
from amends.integrations.gate.console import Console
from amends.integrations.gate.plan import PlannedCall
from amends.schemas.commands import Phase
from amends.schemas.contract import Contract, Effect
from amends.schemas.rules.data_flow import UNKNOWN_ID
from amends.tools.arguments.resource_keys import resource_digests

KEYS_PER_REQUEST = 20  # keeps the URL short
DEPTH_MAX = 50

_BY_ID = Contract("resource", Effect.NONE, resources=("input.id",))

Keys = dict[tuple[str, str], str]
"""What to call each resource in a reason, by the parameter and value with which the console is asked about it."""


def keys_of_ids(ids: Iterable[object]) -> Keys:
    """Return the keys under which other calls may have named these ids: as external ids, or in their `resources`."""
    keys: Keys = {}
    for each in ids:
        keys["resource", str(each)] = repr(each)
        keys |= {("digest", digest): repr(each) for digest in resource_digests(_BY_ID, {"id": each})}
    return keys


def keys_of_calls(calls: Iterable[PlannedCall]) -> Keys:
    """Return the keys of the resources that calls name, as far as their arguments are known."""
    keys: Keys = {}
    for call in calls:
        for text in call.contract.resources:
            digests = resource_digests(replace(call.contract, resources=(text,)), call.arguments)
            keys |= {("digest", digest): text for digest in digests if digest != UNKNOWN_ID}
            value = evaluate_or_none(text, {"input": dict(call.arguments)})
            keys |= keys_of_ids(each for each in (value if isinstance(value, list) else [value]) if _is_id(each))
    return keys


def _is_id(value: object) -> bool:
    return type(value) is int or (isinstance(value, str) and 0 < len(value) <= 200)


def why_held(keys: Keys, recent_ms: int, workflow_id: str, parent_id: str, within_ms: int) -> str | None:
    """Return which workflow outside this one's tree holds one of the resources."""
    console = Console.find(within_ms)
    if console is None:
        return "it needs a console: set AMENDS_CONSOLE__URL, or pass skip=['resources'] to the gate"

    @functools.cache
    def find_root(id: str, offset: int | None = None) -> str:
        for _ in range(DEPTH_MAX):
            if id == workflow_id:  # the console may not have seen this workflow yet
                parent = parent_id
            else:
                run = console.read("/workflows/detail", {"id": id, "workflow_offset": offset}, may_be_missing=True)
                parent = "" if run is None else run["parent"]
            if not parent:
                break
            id = parent
            offset = None
        return id

    names = {value: name for (_, value), name in keys.items()}
    asked = list(keys)
    for at in range(0, len(asked), KEYS_PER_REQUEST):
        for holder in console.read("/holders", _query(asked[at : at + KEYS_PER_REQUEST], recent_ms)):
            other = holder["workflow"]
            if other["phase"] == Phase.COMPENSATED:  # everything that it did has been undone
                continue
            if find_root(other["workflow_id"], other["workflow_offset"]) != find_root(workflow_id):
                return f"workflow {other['workflow_id']!r} ({other['phase']}) holds {names[holder['key']]}"
    return None


def _query(keys: list[tuple[str, str]], recent_ms: int) -> Mapping[str, object]:
    values = {name: [value for each, value in keys if each == name] for name in ("resource", "digest")}
    return {**values, "within_ms": recent_ms}
