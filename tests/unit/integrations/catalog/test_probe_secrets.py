"""An object that a probe found loses the same secrets as the response that it stands for."""

from __future__ import annotations

import pytest

from amends.integrations.catalog.stripe.api import present
from amends.integrations.outgoing.redaction import redact

SECRET = "correct-horse-battery"


@pytest.mark.parametrize(
    "fields",
    [
        {"client_secret": SECRET},
        {"password": SECRET},
        {"api_key": SECRET},
        {"metadata": {"apiKey": SECRET}},
        {"items": [{"accessToken": SECRET}]},
        {"env": [{"name": "DB_PASSWORD", "value": SECRET}]},
        {"description": f"https://ann:{SECRET}@db.example/orders"},
        {"receipt_url": f"https://pay.example/r?token={SECRET}"},
    ],
)
def test_a_probe_hides_what_interception_hides_and_keeps_the_rest(fields):
    found = {"id": "pi_1", "amount": 1250, **fields}
    output = present(found).output
    assert output == redact(found)
    assert SECRET not in repr(output)
    assert (output["id"], output["amount"]) == ("pi_1", 1250)
