"""An operator's block of an agent, or of one release or tenant of it, which refuses its new workflows.

A block is stored and ordered like a pause (`operator_actions`). An agent waits for its workflow's first status record
before its first call, so the processor puts the refusal there. Agents of every release obey that, at no further cost.

A workflow's state must follow from its own events, which a block is not among. So the processor also writes a FAILED
with the attribute `BLOCKED`, and only that event ends the workflow. After the block is lifted, that workflow's id can
still be refused for the processors' grace period.
"""

from __future__ import annotations

import re


def name_block(agent: str, release: str = "", tenant: str = "") -> str:
    """Return the name of a block, such as "shopper" or "shopper, release v2, tenant acme"."""
    name = agent
    if release:
        name += f", release {release}"
    if tenant:
        name += f", tenant {tenant}"
    return name


def agent_of_block(name: str) -> str:
    return re.split(", (?:release|tenant) ", name)[0]


def list_matching_blocks(agent: str, release: str, tenant: str) -> list[str]:
    """Return the names of the blocks that would refuse a workflow, the widest first."""
    return [agent, name_block(agent, release), name_block(agent, tenant=tenant), name_block(agent, release, tenant)]
