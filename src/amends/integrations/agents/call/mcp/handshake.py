"""The messages with which an agent takes over the recording of a call from the proxy. No I/O.

    agent                                        proxy
    the call, with a random ASK            ->    does not forward it, and reads the before-image
                                           <-    the error PLANNED, with a `Plan` that is signed for that ASK
    writes STARTED; the call, with TICKET  ->    checks that the before-image is current, and forwards the call
                                           <-    the server's result with a `Report`, or the error NOT_FORWARDED

Any other server ignores ASK and runs the call, so it gets no extra request and learns only a random number. The
signatures keep a server from posing as the proxy, and a client from having its calls forwarded without a record.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from pydantic import SecretStr

from amends.integrations.propagation.request_ids import digest_parts
from amends.integrations.propagation.settings import ServiceSettings
from amends.integrations.propagation.tickets import InvalidTicketError, Ticket, read_ticket, write_ticket
from amends.schemas.contract import Contract
from amends.schemas.payload.codec import canonical
from amends.schemas.serialization.codec import decode_as, encode
from amends.tools.arguments.expressions import MISSING

PREFIX = "dev.amends/"
ASK = f"{PREFIX}ask"
TICKET = f"{PREFIX}ticket"
REPORT = f"{PREFIX}report"
# JSON-RPC error codes. Their `data` is a signed plan and a report.
PLANNED = 7301
NOT_FORWARDED = 7302


WORDED = "its text reads like one"
"""Ends the reason of a report if only the wording of the result suggests an error."""

UNRECORDED = "unrecorded"
"""In a ticket, in place of a before-image's digest: the caller needs neither a comparison nor a report."""


@dataclass(frozen=True, slots=True)
class Plan:
    """How to record one call.

    Attributes:
        contract: The call's contract, or None if the proxy's option `unclassified` allows it without a record.
        captured: The before-image.
        rejection: Why the proxy will not forward the call, or "".
        undoes_on_disconnect: Whether the proxy undoes the calls that it records itself when their session ends.
        step_input: For an SQL tool, what to record in place of the arguments. The ticket then names its `tag`.
    """

    contract: Contract | None
    captured: Any = MISSING
    rejection: str = ""
    undoes_on_disconnect: bool = False
    step_input: Mapping[str, str] | None = None

    @property
    def expected(self) -> str:
        """What the call's ticket says has been recorded."""
        return self.step_input["tag"] if self.step_input else image_digest(self.captured)


class Status(StrEnum):
    """What became of a call."""

    SUCCEEDED = "succeeded"
    REFUSED = "refused"  # It failed without an effect.
    INVALID = "invalid"  # The server rejected its name or arguments, or asked for more input; or SQL changed no rows.
    STALE = "stale"  # It was not forwarded, because its target no longer holds the before-image.
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Report:
    """The outcome of a call: its `output` and after-image if it succeeded, or else the reason."""

    status: Status
    why: str = ""
    output: Any = None
    written: Any = MISSING

    def to_json(self) -> dict[str, Any]:
        written = {} if self.written is MISSING else {"written": self.written}
        return {"status": self.status.value, "why": self.why, "output": self.output, **written}

    @classmethod
    def from_json(cls, given: object) -> Report | None:
        """Return the report in a response, or None if `given` is not one."""
        if not isinstance(given, Mapping) or given.get("status") not in list(Status):
            return None
        return cls(Status(given["status"]), str(given.get("why")), given.get("output"), given.get("written", MISSING))


def write_plan(plan: Plan, ask: str, settings: ServiceSettings, now_ms: int) -> dict[str, Any]:
    """Return the `data` of the error PLANNED. Without a secret, it says only that the plan cannot be signed."""
    unsigned = {"undoes_on_disconnect": plan.undoes_on_disconnect}
    if not settings.secrets:
        return unsigned
    contract = None if plan.contract is None else base64.b64encode(encode(plan.contract)).decode()
    captured = {} if plan.captured is MISSING else {"captured": plan.captured}
    text = json.dumps({"contract": contract, "rejection": plan.rejection, "input": plan.step_input, **captured})
    return {**unsigned, "plan": text, "signature": _sign(digest_parts(text), f"mcp plan {ask}", settings, now_ms)}


def read_plan(data: Mapping[str, Any], ask: str, secrets: Sequence[SecretStr], now_ms: int) -> Plan:
    """Verify and parse a plan. Raises InvalidTicketError."""
    if not secrets or "signature" not in data:
        raise InvalidTicketError(f"{'the proxy' if secrets else 'this process'} has no secret")
    text = str(data.get("plan"))
    if read_ticket(data["signature"], secrets, f"mcp plan {ask}", now_ms).request_id != digest_parts(text):
        raise InvalidTicketError("it was changed on its way")
    given = json.loads(text)
    contract = given["contract"] and decode_as(Contract, base64.b64decode(given["contract"]))
    return Plan(contract, given.get("captured", MISSING), given["rejection"], step_input=given.get("input"))


def image_digest(image: object) -> str:
    """Return the digest by which a ticket names a before-image, which may be MISSING."""
    return digest_parts(b"" if image is MISSING else canonical(image, exact_text=True))


def write_call_ticket(tool: str, expected: str, settings: ServiceSettings, now_ms: int) -> str:
    """Return the ticket that lets one tool be called without the proxy's record. It does not name the workflow."""
    return _sign(expected, f"mcp call {tool}", settings, now_ms)


def read_call_ticket(value: object, tool: str, secrets: Sequence[SecretStr], now_ms: int) -> str:
    """Return the `Plan.expected` that the caller has recorded, or UNRECORDED. Raises InvalidTicketError."""
    return read_ticket(value, secrets, f"mcp call {tool}", now_ms).request_id


def _sign(content: str, audience: str, settings: ServiceSettings, now_ms: int) -> str:
    ticket = Ticket(content, caller_undoes=True)
    return write_ticket(ticket, settings.secrets[0], audience, now_ms + settings.request_ttl_ms)
