"""Consumer group queries wait out transient errors and never crash the calling process."""

from __future__ import annotations

import re
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest
from tests.architecture.source_roots import PARTS, portion

from amends.kafka.admin.group_query import SCRIPT
from amends.kafka.admin.groups import delete_group, describe_group
from amends.kafka.errors import ReadTimedOut
from amends.kafka.settings import KafkaSettings
from amends.local.servers.readiness import wait_for
from amends.local.supervision.child_process import free_port


@pytest.mark.slow
def test_unreachable_brokers_are_retried_until_the_deadline_and_reported_as_a_timeout() -> None:
    settings = KafkaSettings(bootstrap_servers=f"127.0.0.1:{free_port()}")
    began_at = time.monotonic()
    with pytest.raises(ReadTimedOut, match=r"cannot delete (the offsets of )?group amends-processor"):
        delete_group(settings, "amends-processor", within_s=1.2)
    assert time.monotonic() - began_at >= 1.0


def test_a_client_that_aborts_during_a_query_times_out_and_shows_no_secret(
    caplog: pytest.LogCaptureFixture,
) -> None:
    login = {"sasl.mechanism": "PLAIN", "sasl.username": "amends", "sasl.password": "hunter2"}
    options = {"security.protocol": "SASL_PLAINTEXT", **login}
    settings = KafkaSettings(bootstrap_servers=f"127.0.0.1:{free_port()}", options=options)
    with ThreadPoolExecutor(1) as thread:
        seen = thread.submit(describe_group, settings, "amends-processor", 30)
        assert wait_for(lambda: bool(_asking()), alive=lambda: not seen.done(), deadline_ms=20_000)
        (asking,) = _asking()
        shown = f"{asking.cmdline()} {asking.environ()}"
        asking.send_signal(signal.SIGKILL)  # an abort that leaves no core file
        with pytest.raises(ReadTimedOut, match="cannot describe group"):
            seen.result(20)
    assert "the subprocess that queries group" in caplog.text
    assert "hunter2" not in shown + caplog.text


def _asking() -> list[psutil.Process]:
    own = psutil.Process().pid
    found = psutil.process_iter(["ppid", "cmdline"])
    return [each for each in found if each.info["ppid"] == own and str(SCRIPT) in (each.info["cmdline"] or ())]


def test_group_admin_calls_are_made_only_in_a_subprocess() -> None:
    """librdkafka#4605: a connection that breaks under such a question aborts the process."""
    question = re.compile(r"\.((describe|delete)_consumer_groups|(list|alter)_consumer_group_offsets)\(")
    paths = (path for part in PARTS for path in portion(part).rglob("*.py"))
    assert [path for path in paths if question.search(path.read_text("utf-8"))] == [SCRIPT]
