import os
import sys
import threading
from pathlib import Path

import pytest

from amends.kafka.client.fork_safety import Consumer, Producer
from amends.kafka.client.scheduling import without_preemption

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="SCHED_BATCH exists only on Linux")


def thread_ids():
    return {int(task.name) for task in Path("/proc/self/task").iterdir()}


def in_new_thread(policy, action):
    """Run `action` in a thread with this policy. Return its result and the thread's policy afterwards."""
    found = []

    def run():
        os.sched_setscheduler(0, policy, os.sched_param(0))
        found.extend((action(), os.sched_getscheduler(0)))

    thread = threading.Thread(target=run)
    thread.start()
    thread.join()
    return tuple(found)


@pytest.mark.parametrize(("kind", "options"), [(Producer, {}), (Consumer, {"group.id": "g"})])
def test_only_the_threads_of_a_client_get_the_batch_policy(kind, options):
    def policies_of_new_threads():
        before = thread_ids()
        client = kind({**options, "log_level": 0})
        policies = {os.sched_getscheduler(each) for each in thread_ids() - before}
        client.close()
        return policies

    assert in_new_thread(os.SCHED_OTHER, policies_of_new_threads) == ({os.SCHED_BATCH}, os.SCHED_OTHER)


def policy_inside():
    with without_preemption():
        return os.sched_getscheduler(0)


@pytest.mark.parametrize("name", ["SCHED_IDLE", "SCHED_BATCH"])
def test_a_policy_that_the_user_chose_is_kept(name):
    policy = getattr(os, name)
    assert in_new_thread(policy, policy_inside) == (policy, policy)


def test_the_policy_is_restored_after_an_error():
    def fail():
        with pytest.raises(ValueError, match="no client"), without_preemption():
            raise ValueError("no client")

    assert in_new_thread(os.SCHED_OTHER, fail) == (None, os.SCHED_OTHER)


def test_a_system_that_forbids_the_change_is_no_error(monkeypatch):
    def forbid(*_):
        raise PermissionError

    before = os.sched_getscheduler(0)
    monkeypatch.setattr(os, "sched_setscheduler", forbid)
    assert policy_inside() == before
