"""The options that every adapter for a durable engine takes.

In observe mode, each attempt is a step of its own and nothing is refused or undone. In observe and off mode, retries
still share their `key_argument`, and a key that the workflow passes is kept.

A `gate` runs before the first recorded call. If an activity comes earlier under `unclassified="record"`, the gate also
runs before that activity, without the checks `credentials` and `quota`.
"""

from __future__ import annotations

import difflib
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Literal, TypedDict, cast

from amends.integrations._unclassified import Unclassified
from amends.integrations.agents.base import options as core
from amends.producers import Runtime
from amends.producers.extension import Gate
from amends.producers.extension.model import Preflight
from amends.schemas.policy import FailedBy, Policy
from amends.tools.definition.durations import Duration


class Options(TypedDict, total=False):
    """The keyword arguments of an adapter.

    Attributes:
        contracts: Modules, files and `contract(...)` objects that describe activities by name.
        unclassified: What to do with an activity that has no contract and records no call: `record` it (the default),
            so that a rollback leaves it to an operator, `block` it, or `allow` it without a record.
        policy: As for `workflow`, except that missed heartbeats only open an incident.
        agent_name: The `agent` argument of `workflow`. The remaining options are passed to `workflow` unchanged.
    """

    contracts: Any
    unclassified: Literal["record", "block", "allow"]
    policy: Policy
    agent_name: str
    lease: Duration
    preflight: Preflight
    gate: Gate
    tenant: str
    release: str
    runtime: Runtime


def read_options(options: Options) -> tuple[Unclassified, Mapping[str, Any]]:
    """Return the `unclassified` option and the arguments for `workflow`. Raises `TypeError` or `ValueError`."""
    for name in sorted(options.keys() - Options.__annotations__.keys()):
        alike = difflib.get_close_matches(name, Options.__annotations__, 1)
        raise TypeError(f"there is no option {name!r}" + (f"; did you mean {alike[0]!r}?" if alike else ""))
    settings = core.read_options(cast("core.Options", {**options, "gate": None}))
    policy = options.get("policy") or Policy()
    if not isinstance(policy, Policy):
        raise TypeError(f"policy must be a Policy, not {policy!r}")
    if FailedBy.ERROR not in policy.failed_by:
        raise ValueError("policy.failed_by must include ERROR, or the engine's failures would roll nothing back")
    gate = options.get("gate")
    if gate is not None and not isinstance(gate, Gate):
        raise TypeError(f"gate must be a Gate that names the workflow's tools, not {gate!r}")
    policy = replace(policy, failed_by=policy.failed_by - {FailedBy.SILENCE})
    return settings.unclassified, {**settings.of_workflow, "policy": policy, "gate": gate}
