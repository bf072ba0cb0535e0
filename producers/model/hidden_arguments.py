"""Hides a call's arguments that are named like credentials. See `amends.tools.arguments.credentials`."""

from __future__ import annotations

from collections.abc import Iterable

from amends.producers.model.outcome import Call
from amends.schemas._record import replace
from amends.schemas.contract import COMPARE, PYTHON
from amends.schemas.payload.codec import decoded_form, opaque_in
from amends.tools.arguments import credentials
from amends.tools.arguments.credentials import MissingCredential
from amends.tools.definition.handlers import qualified_name


def hide_arguments(call: Call, recorded: Iterable[str] = ()) -> Call:
    """Return the call as it is recorded. `recorded` names the parameters that are marked `Recorded`.

    Raises:
        Rejected: An argument is a `MissingCredential`, so the call could not be recognised as a repeat.
    """
    arguments = call.arguments
    if not call.has_plain_arguments:
        arguments = decoded_form(dict(arguments))
        if any(each.type == qualified_name(MissingCredential) for each in opaque_in(arguments)):
            MissingCredential().fail()
    if call.own_key is not None or not credentials.find_credentials(arguments):  # a request has its own rules
        return call
    contract = call.contract
    kept = credentials.list_reads(contract, "input") + [(name,) for name in recorded]
    if contract.restores == COMPARE and contract.undo is not None and contract.undo.kind == PYTHON:
        capture = call.capture  # it runs again in a compensator
        if capture is None or capture.spreads or capture.shape.takes_any_keyword:
            kept.append(())
        else:
            kept += [(name,) for name in capture.shape.recorded]
    call.note_credentials(arguments)
    hidden = credentials.digest_credentials(contract.tool_name, arguments, kept)
    linked = credentials.without_guessable(arguments, kept)
    return replace(call, arguments=hidden, plain=call.arguments, linked=linked, has_plain_arguments=False)
