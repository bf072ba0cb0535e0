"""Which values report an error, for each source."""

from __future__ import annotations

import json
from typing import Any

import pytest

from amends.tools.arguments.error_results import Source, reported_error

# Each value, with the first source for which it is an error. It is one for all later sources too.
FIRST_SOURCE: list[tuple[Any, Source | None]] = [
    ({"isError": True}, Source.RETURN_VALUE),
    ({"is_error": True}, Source.RETURN_VALUE),
    ({"status": "ERROR"}, Source.RETURN_VALUE),
    ({"ok": False}, Source.AGENT_RESULT),
    ({"success": False}, Source.AGENT_RESULT),
    ({"error": "invalid_token"}, Source.AGENT_RESULT),
    ({"error": {"code": 7}}, Source.AGENT_RESULT),
    ({"error": True}, Source.AGENT_RESULT),
    ({"error": 401}, Source.READ_RESPONSE),
    ({"ok": True, "error": "expired"}, Source.READ_RESPONSE),
    ({"Error": "denied"}, Source.READ_RESPONSE),
    ({"errors": [{"message": "denied"}]}, Source.READ_RESPONSE),
    ({"status": "failed"}, Source.AGENT_RESULT),
    ({"Status": "Failure"}, Source.READ_RESPONSE),
    (False, Source.READ_RESPONSE),
    ([{"id": 1}, {"error": {"type": 1}}], Source.READ_RESPONSE),
    ({"jsonrpc": "2.0", "result": {"isError": True}}, Source.READ_RESPONSE),
    ({"result": json.dumps({"ok": False})}, Source.READ_RESPONSE),
    ("[" * 200_000, Source.READ_RESPONSE),
    ([{"id": 1, "status": "failed"}], Source.WRITE_RESPONSE),
    ({"result": {"status": "error"}}, Source.WRITE_RESPONSE),
    ({"status": "pending"}, Source.UNDO_RESPONSE),
    ({"result": {"status": "queued"}}, Source.UNDO_RESPONSE),
    ({"success": True, "errors": [], "error": None, "result": {"id": 1}}, None),
    ({"isError": False, "status": 200}, None),
    ({"data": {"status": "failed"}}, None),
    ("failover finished with 0 errors", None),
    ([False], None),
    (None, None),
]


@pytest.mark.parametrize(("value", "first"), FIRST_SOURCE, ids=lambda value: str(value)[:40])
def test_each_source_counts_its_own_signs_and_those_of_the_sources_before_it(value: Any, first: Source | None) -> None:
    noticing = [source for source in Source if reported_error(value, source)]
    assert noticing == [source for source in Source if first is not None and source >= first]


@pytest.mark.parametrize("source", Source)
def test_the_description_does_not_quote_the_value(source: Source) -> None:
    assert "hunter2" not in str(reported_error({"error": "wrong password hunter2", "isError": True}, source))
    assert "hunter2" not in str(reported_error({"error": "wrong password hunter2"}, source))
