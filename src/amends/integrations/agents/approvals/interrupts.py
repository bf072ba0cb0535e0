"""What a framework's interrupt says about a call that waits for an operator, and what its answer means. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from amends.integrations.agents.approvals.requests import ApprovalRequest
from amends.schemas.payload.values import to_json_value

_ANSWERS = {
    **dict.fromkeys(("yes", "y", "approve", "approved"), True),
    **dict.fromkeys(("no", "n", "reject", "rejected", "decline", "declined"), False),
}


def build_payload(workflow_id: str, requests: Iterable[ApprovalRequest]) -> dict[str, Any]:
    """Return the JSON data of an interrupt."""
    approvals = [{"id": each.id, "tool": each.tool, "arguments": to_json_value(each.arguments)} for each in requests]
    return {"workflow_id": workflow_id, "approvals": approvals}


def build_hint(requests: Iterable[ApprovalRequest]) -> str:
    """Return the sentence that an interrupt shows."""
    return f"{' and '.join(each.tool for each in requests)} needs an operator's approval."


def parse_answer(answer: object) -> bool | None:
    """Return True for an answer that continues a call, False for one that declines it, and otherwise None."""
    if isinstance(answer, Mapping):  # a decision in the form of LangChain's HumanInTheLoopMiddleware
        answer = answer.get("type")
    if isinstance(answer, str):
        return _ANSWERS.get(answer.strip().lower())
    return answer if isinstance(answer, bool) else None
