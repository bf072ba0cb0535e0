"""A few kill runs that hit a Faust processor. `make killing` runs more; see docs/internals/testing.md."""

from __future__ import annotations

from itertools import count, islice
from pathlib import Path

import pytest
from tests.killing.__main__ import play_all
from tests.killing.kill_plans import Act, Plan, plan_of
from tests.killing.runner import kill_runner
from tests.support.seeds import TEST_SEED

from amends.local.servers.kafka import KafkaServer
from amends.local.servers.provision import Servers
from amends.local.servers.redis import RedisServer
from amends.schemas.topics import FAUST

pytestmark = pytest.mark.exhaustive

RUNS = 4


def hits_processor(plan: Plan) -> bool:
    return any(strike.act in (Act.KILL_PROCESSOR, Act.FREEZE_PROCESSOR) for strike in plan.strikes)


@pytest.mark.kafka
@pytest.mark.redis
def test_no_effect_is_left_or_repeated_when_faust_processors_are_killed_or_frozen_during_calls(
    kafka: KafkaServer, own_redis: RedisServer, tmp_path: Path
) -> None:
    plans = list(islice(filter(hits_processor, map(plan_of, count(TEST_SEED))), RUNS))
    with kill_runner(Servers(kafka, own_redis), tmp_path, FAUST) as played:
        failed = play_all(played, plans, RUNS, tmp_path)
        assert [f"{run.order}, {run.plan}: {problem}" for run in failed for problem in run.problems] == []
        assert played.orphan_effects() == []
        assert played.stage.crashed == []
