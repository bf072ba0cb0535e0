"""Sends one redacted incident to an OpenAI-compatible endpoint. It has no access to the ledger.

The console keeps a proposal only if it names an action that is valid for the incident, and drops everything else. A
reason is shown as plain text of at most 600 characters.

The request fails, with no other effect, if the answer is not the expected JSON, exceeds 256 KiB, or takes longer than
30 seconds (`AMENDS_ADVISOR__TIMEOUT_MS`). The console does not retry or follow redirects, and asks at most four
questions at a time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from amends.console.advisor.answer import AdvisorFailed, Proposal, parse_proposals
from amends.console.advisor.chat import ChatError, Endpoint, NoCompletionError, ask_for_json
from amends.console.advisor.prompt import build_request, usable_options
from amends.console.advisor.settings import AdvisorSettings
from amends.console.decisions.model import ActionOption
from amends.console.views.steps import StepRow
from amends.schemas.commands import Incident

__all__ = ["Advice", "Advisor", "AdvisorFailed"]

ANSWER_BYTES_MAX = 262_144
IN_FLIGHT_MAX = 4


@dataclass(frozen=True, slots=True)
class Advice:
    """The proposals for one version of an incident, best first. `sent` is the body of the request."""

    proposals: tuple[Proposal, ...]
    dropped: int
    sent: dict[str, Any]
    incident_version: int


class Advisor:
    """Asks the configured model about an incident. `options` are those that the action service lists for it now."""

    def __init__(self, settings: AdvisorSettings) -> None:
        self.enabled = settings.endpoint is not None
        self.model = settings.model or ""
        key = "" if settings.api_key is None else settings.api_key.get_secret_value()
        self._endpoint = Endpoint(settings.endpoint or "", self.model, settings.timeout_ms / 1000, key)
        self.url = self._endpoint.completions_url if self.enabled else ""
        self._in_flight = 0

    def preview(
        self, incident: Incident, options: Sequence[ActionOption], *, steps: Sequence[StepRow] = (), now_ms: int
    ) -> dict[str, Any]:
        """Return the body that `ask` would send."""
        return build_request(self.model, incident, options, steps, now_ms)

    async def ask(
        self, incident: Incident, options: Sequence[ActionOption], *, steps: Sequence[StepRow] = (), now_ms: int
    ) -> Advice:
        """Send the incident once, without retries, and return the valid proposals. Raises `AdvisorFailed`."""
        valid = usable_options(options)
        if not self.enabled:
            raise AdvisorFailed("The advisor is off. Set AMENDS_ADVISOR__ENDPOINT and AMENDS_ADVISOR__MODEL.")
        if not valid:
            raise AdvisorFailed("No action is possible on this incident now, so the advisor was not asked.")
        if self._in_flight >= IN_FLIGHT_MAX:
            raise AdvisorFailed(f"The advisor is busy with {IN_FLIGHT_MAX} other questions. Try again shortly.")
        sent = self.preview(incident, options, steps=steps, now_ms=now_ms)
        self._in_flight += 1
        try:
            answer = await asyncio.to_thread(ask_for_json, self._endpoint, sent, ANSWER_BYTES_MAX)
        except NoCompletionError:
            answer = None
        except ChatError as error:
            raise AdvisorFailed(f"The advisor {error}. Nothing was changed.") from None
        finally:
            self._in_flight -= 1
        proposals, dropped = parse_proposals(answer, valid)
        return Advice(proposals, dropped, sent, incident.version)
