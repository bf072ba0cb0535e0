"""Rolls the current version out over the last release and back, under load. `make upgrades` runs longer versions.

The seed determines whether processors or compensators go first. Either way, both mixes occur: new processors with old
compensators in one direction, and old processors with new compensators in the other.
"""

from __future__ import annotations

import random
from pathlib import Path

import pytest
from tests.support.repetitions import last_in_ci
from tests.support.seeds import TEST_SEED
from tests.upgrades.__main__ import ORDERS, play
from tests.upgrades.history import release
from tests.upgrades.rolling import REFOLD, rolling

from amends.local.servers.kafka import KafkaServer
from amends.local.servers.provision import Servers
from amends.local.servers.redis import RedisServer
from amends.schemas.serialization.released_schemas import released_versions

ROLLBACK_ARGUMENTS = {"0.1.0": (REFOLD,), "0.2.0": (), "0.3.0": (), "0.4.0": (), "0.5.0": (), "0.6.0": (), "0.7.0": ()}
ROLLBACK_ARGUMENTS |= {"0.8.0": ()}
"""What a release's processors need in order to take over from this version."""


@pytest.mark.kafka
@pytest.mark.redis
@pytest.mark.parametrize("version", last_in_ci(released_versions()))
def test_no_promise_is_broken_while_a_release_is_rolled_out_over_another_and_back(
    version: str, kafka: KafkaServer, own_redis: RedisServer, tmp_path: Path
) -> None:
    previous = release(version, tmp_path)
    first = random.Random(TEST_SEED).choice(sorted(ORDERS))
    with rolling(
        Servers(kafka, own_redis),
        previous,
        tmp_path,
        new_settings={"AMENDS_KAFKA__RECORDS_OF": version},
        old_arguments=ROLLBACK_ARGUMENTS[version],
    ) as played:
        runs = play(played, ORDERS[first], TEST_SEED, at_once=3, between_s=1.0)
        orphans = played.orphan_effects()
    told = [f"{run.order}, {run.plan}: {problem}" for run in runs for problem in run.problems]
    assert told == []
    assert orphans == []
    assert played.stage.crashed == []
    assert {run.plan.seed % 2 for run in runs} == {0, 1}, "agents of one version only"
