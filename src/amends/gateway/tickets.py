"""Tickets, with which any gateway can record a call's outcome, even after its task has been rolled back.

A ticket is a callback token, and such an outcome is recorded like a service's webhook.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import cast
from uuid import uuid4

from pydantic import SecretStr

from amends.gateway.protocol import Outcome
from amends.integrations.agents.call.results import reports_error
from amends.producers import default_runtime
from amends.producers.callbacks import CallbackDoor, CallbackLedger
from amends.producers.callbacks.settings import CallbackSettings
from amends.producers.extension.model import History
from amends.schemas.facts import StepEvent, StepStatus
from amends.tools import Absent, Present, current_step
from amends.tools.errors import OutsideWorkflow
from amends.tools.signing.callback_tokens import CallbackToken, read_token, write_token

_BY = "the gateway's client"


class Tickets:
    """Signs tickets with the first of `tokens`, and accepts those of all."""

    def __init__(self, tokens: Sequence[str]) -> None:
        # A gateway without a token is open to its whole machine, and its tickets must still outlast a restart.
        self._secrets = [f"amends gateway ticket {token}" for token in tokens or [""]]
        settings = CallbackSettings(token_secrets=tuple(map(SecretStr, self._secrets)))
        self._endpoint = CallbackDoor(cast("CallbackLedger", default_runtime().ledger), settings)

    def issue(self) -> tuple[str, str, str]:
        """Return the ticket, the step id and the idempotency key of the running attempt."""
        try:
            at = current_step()
        except OutsideWorkflow:  # the tool has no effect, and so no step
            return write_token(CallbackToken("", -1, "", uuid4().hex), self._secrets[0]), "", ""
        token = CallbackToken(at.workflow_id, at.workflow_offset, at.step_id, at.attempt, at.started_offset)
        return write_token(token, self._secrets[0]), at.step_id, at.key

    def reissue(self, history: History, call_id: str) -> str | None:
        """Return the ticket of a call's first attempt under an earlier gateway, or None."""
        for offset, event in history:
            if isinstance(event, StepEvent) and event.call_id == call_id and event.status is StepStatus.STARTED:
                token = CallbackToken(event.workflow_id, event.workflow_offset, event.step_id, event.attempt, offset)
                return write_token(token, self._secrets[0])
        return None

    async def record(self, outcome: Outcome) -> str | None:
        """Record an outcome that no session waits for. Return its step id if the tool has succeeded, or else None.

        An error proves nothing, so its step stays unknown. Raises UnknownToken or LedgerUnavailable.
        """
        step_id = read_token(outcome.ticket, self._secrets).step_id
        has_succeeded = outcome.status == "returned" and not reports_error(outcome.output)
        if step_id and (has_succeeded or outcome.status in ("refused", "not_started")):
            answer = Present(outcome.output) if has_succeeded else Absent(outcome.status)
            await self._endpoint.settle(outcome.ticket, answer, _BY)
        return step_id if has_succeeded else None
