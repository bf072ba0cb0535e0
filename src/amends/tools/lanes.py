"""Which lane a tool needs, and the messages for a lane that is missing or not served.

An undo or probe runs on the lane that the undo's `lane` option names. By default, that is the tool's name up to the
first dot. A name without a dot is its own lane under a decorator, and uses `default` in `contract` or a contract file.
A lane exists if `AMENDS_KAFKA__LANES` lists it and its topics have been created; `amends up` does that by itself.

| Where | What is reported |
|---|---|
| `amends check` | A lane that the settings do not list and, if a broker is configured, one that is not served. |
| A compensator's start | A missing lane is an error if the compensator is to serve it, and otherwise a warning. |
| An agent's first call on a lane | A warning if Kafka reports no compensator. The call does not wait for this. |
| The sandbox | A lane that is not among its `lanes` fails the test. |

An agent asks Kafka once for each lane, so it need not list the lanes. If it sees no compensator, it asks again from a
short subprocess. It gives a starting compensator ten seconds, and waits up to two seconds for the answer when it exits.
It reports nothing without the ACL `Describe` on the lane's group, outside enforce mode, or in an embedded or frozen
interpreter. To skip the request, set the logger `amends.producers.execution.lane_watch` to ERROR. To reject the
workflow instead, use a pre-flight gate.
"""

from __future__ import annotations

import difflib
from collections.abc import Collection

from amends.schemas.contract import Contract, lane_of


def find_needed_lane(contract: Contract) -> str | None:
    """Return the lane of the tool's undo or probe, or None if it has neither."""
    return None if contract.undo is None and contract.probe is None else lane_of(contract)


def find_similar_lane(lane: str, others: Collection[str]) -> str | None:
    """Return another name of which `lane` may be a misspelling."""
    return next(iter(difflib.get_close_matches(lane, set(others) - {lane}, 1, 0.8)), None)


def describe_missing_lane(
    lane: str, tools: Collection[str], existing: Collection[str], also_needed: Collection[str] = ()
) -> str:
    """Say that a lane does not exist, which tools need it, and how to fix that."""
    parts = [f"the lane {lane!r} does not exist: lanes are {', '.join(existing) or 'none'} (AMENDS_KAFKA__LANES)."]
    if similar := find_similar_lane(lane, existing):
        parts.append(f"Did you mean {similar!r}?")
    if tools:
        parts.append(f"Calls of {_name_some(tools)} cannot be undone or probed without it.")
    if any(tool.partition(".")[0] == lane for tool in tools):
        parts.append("The lane is taken from the tool's name unless the undo sets `lane`.")
    wanted = ",".join(dict.fromkeys((*existing, lane, *also_needed)))
    parts.append(
        f"Use an existing lane, or set AMENDS_KAFKA__LANES={wanted} everywhere and run `amends topics create`."
    )
    return " ".join(parts)


def describe_unserved_lane(lane: str, tools: Collection[str]) -> str:
    """Say that no compensator serves a lane, which may not exist either."""
    return (
        f"no compensator serves the lane {lane!r} now, so a rollback of {_name_some(tools)} would wait. Check the "
        f"lane's name, and start `amends compensator MODULE --lane {lane}`, or `amends up MODULE` in development. "
        "If `amends up` is running, its output says whether it is reloading or waiting for a fix."
    )


def _name_some(tools: Collection[str]) -> str:
    return ", ".join(sorted(tools)[:5]) + (f" and {len(tools) - 5} more" if len(tools) > 5 else "")
