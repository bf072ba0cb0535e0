"""The idempotency registry finds and understands the entries of earlier releases, on real Redis."""

import json

import msgspec
import pytest
from tests.compatibility.golden_records import GOLDEN

from amends.compensators.core.idempotency_registry import Busy, ClaimGranted, ClaimRequest, Closing, Done, Ended
from amends.compensators.redis.client import connect
from amends.compensators.redis.registry import RedisRegistry
from amends.schemas.serialization.released_schemas import released_versions

pytestmark = pytest.mark.redis

# Releases up to 0.8.0 stored an outcome as JSON. Only the last of them is frozen.
VERSIONS = released_versions()[released_versions().index("0.8.0") :]


@pytest.fixture(params=VERSIONS)
def samples(request):
    return json.loads((GOLDEN / request.param / "redis.json").read_text("utf-8"))


@pytest.fixture
async def claim(own_redis, samples):
    """A function that repeats a sample's claim with some fields changed, on a server that holds all the samples."""
    client = connect(own_redis.url)
    for sample in samples:
        await client.hset(sample["key"], mapping=sample["fields"])
    registry = RedisRegistry(client)

    async def claim(sample, **changes):
        (answer,) = await registry.claim((ClaimRequest(**sample["request"] | changes),))
        return answer

    yield claim
    await registry.close()
    await client.aclose()


async def test_a_finished_undo_does_not_run_again_and_keeps_its_outcome(samples, claim):
    finished = [each for each in samples if each["state"] == "DONE"]
    assert finished
    for sample in finished:
        assert await claim(sample, attempt=4, owner="another") == Done(msgspec.convert(sample["closing"], Closing))


@pytest.mark.parametrize(("state", "answer"), [("CLAIMED", Busy()), ("FAILED", Ended()), ("IN_DOUBT", Ended())])
async def test_an_unfinished_undo_admits_only_its_next_attempt(samples, claim, state, answer):
    (sample,) = (each for each in samples if each["state"] == state)
    assert await claim(sample, owner="another") == answer
    granted = await claim(sample, attempt=4, owner="another")
    assert isinstance(granted, ClaimGranted)
    assert granted.fence > int(sample["fields"]["fence"])
