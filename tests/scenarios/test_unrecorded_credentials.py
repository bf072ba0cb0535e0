"""End to end in memory: an error quotes an argument that is marked `NotRecorded`."""

from typing import Annotated

import httpx
import pytest

from amends.producers import workflow
from amends.tools import NotRecorded, irreversible

TOKEN = "sk_live_4eC39HqLyjWD"


@pytest.mark.parametrize("auth", [TOKEN, {"key": TOKEN}])
def test_a_credential_in_an_errors_url_stays_out_of_the_ledger(pipeline, auth):
    @irreversible("sms.send")
    def send(auth: Annotated[object, NotRecorded]) -> None:
        request = httpx.Request("POST", "https://sms.example/send", params={"key": TOKEN})
        httpx.Response(500, request=request).raise_for_status()

    with pytest.raises(httpx.HTTPStatusError, match=TOKEN), workflow("w"):
        send(auth)
    recorded = repr(pipeline.all_events())
    assert "sms.example" in recorded
    assert TOKEN not in recorded
