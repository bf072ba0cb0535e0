"""Tell which calls overwrite a record. `model.same_record` tells whether two of them concern the same one."""

from __future__ import annotations

from amends.processors.model.state.step import Step
from amends.schemas.attributes.contracts import NO_BEFORE_IMAGE
from amends.schemas.contract import COMPARE, HANDLER, Contract, find_reads


def is_overwrite(step: Step, contract: Contract) -> bool:
    """Whether a call changed a record that it had read before, and says which record that is."""
    if contract.restores == HANDLER:  # the previous state may be that the record did not exist, which needs no image
        return True
    if NO_BEFORE_IMAGE in contract.attributes:
        return False
    if contract.restores == COMPARE or (step.flow is not None and step.flow.touches):
        return True
    texts = () if contract.undo is None else contract.undo.arguments.values()
    return any("captured" in text and find_reads(contract, text).captured for text in texts)
