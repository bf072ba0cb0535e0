"""An agent that lists no lanes, and `amends check`, learn from Kafka which lanes are missing or not served."""

import contextlib
import json
import subprocess
from unittest.mock import Mock

import pytest
from tests.integration.running_components import compensator, environment, two_processors
from tests.support.kafka_helpers import eventually, settings_of

from amends.inspection.check.lanes import report_on_lanes
from amends.inspection.check.report import ToolReport
from amends.kafka.access.connection_check import ConnectionCheck
from amends.kafka.admin.groups import list_stable_groups
from amends.kafka.admin.topics import create_topics
from amends.producers import workflow
from amends.producers.execution import lane_watch
from amends.producers.execution.kafka_ledger import kafka_runtime
from amends.tools import compensable


@pytest.mark.kafka
@pytest.mark.redis
def test_only_missing_and_unserved_lanes_are_reported(kafka, topic_prefix, redis_url, tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(lane_watch, "CLOSE_WITHIN_S", 60)
    monkeypatch.setattr(lane_watch, "ASK_WITHIN_MS", 30_000)
    monkeypatch.setattr(lane_watch, "LIST_WITHIN_S", 30)
    unlisted = settings_of(kafka, topic_prefix, partitions=2)
    settings, lanes = unlisted.model_copy(update={"lanes": ("files", "idle")}), ("files", "idle", "missing")
    create_topics(settings)
    with two_processors(settings), compensator(settings, redis_url, tmp_path / "log"):
        admin = ConnectionCheck(settings).admin
        eventually(lambda: settings.topics.lane_group("files") in list_stable_groups(admin, 30), 120)
        monkeypatch.setattr(subprocess, "run", started := Mock(wraps=subprocess.run))
        with contextlib.closing(kafka_runtime(unlisted)) as runtime, workflow("w", runtime=runtime):
            for lane in lanes * 2:
                tool = compensable(lane)(lambda: None)
                tool.undo()(lambda: None)
                tool()
        for name, value in environment(settings).items():
            monkeypatch.setenv(name, value)
        reports = report_on_lanes([ToolReport(lane, "compensable", lane=lane) for lane in lanes])
    idle, missing = sorted(each.getMessage() for each in caplog.records if each.name == lane_watch.__name__)
    assert idle.startswith("no compensator serves the lane 'idle'")
    assert missing.startswith("the lane 'missing' does not exist: lanes are files, idle")
    assert [(each.problem, each.unchecked) for each in reports] == [(None, None), (idle, None), (missing, None)]
    asked = {json.loads(call.kwargs["input"])[2] for call in started.call_args_list if "input" in call.kwargs}
    assert asked == {settings.topics.lane_group(lane) for lane in ("idle", "missing")}, "a served lane costs no process"
