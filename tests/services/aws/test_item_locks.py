"""A lock on a DynamoDB item never makes a call wait for a holder that cannot run."""

import asyncio
import multiprocessing
import threading

import pytest

from amends.integrations.outgoing.boto import item_locks
from amends.testing import Sandbox

UPDATE = "aws.dynamodb.update_item", {"TableName": "stock", "Key": {"id": {"S": "a"}}}


def test_a_blocking_client_does_not_wait_for_a_task_of_its_own_event_loop(monkeypatch):
    monkeypatch.setattr(item_locks._released, "wait", lambda timeout: pytest.fail("the blocking client waited"))

    async def update_with_both_clients():
        with Sandbox() as sandbox:
            async with sandbox.failing_workflow(), item_locks.locking_items_async(*UPDATE):
                with item_locks.locking_items(*UPDATE):
                    pass
                is_still_held = bool(item_locks._held)
        return is_still_held

    is_still_held = asyncio.run(update_with_both_clients())
    assert (is_still_held, bool(item_locks._held)) == (True, False)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_process_does_not_wait_for_a_thread_of_its_parent():
    entered, forked = threading.Event(), threading.Event()

    def hold():
        with item_locks._released:
            entered.set()
            forked.wait(60)

    async def put():
        async with item_locks.locking_items_async("aws.s3.put_object", {}):
            pass

    holder = threading.Thread(target=hold)
    holder.start()
    entered.wait(60)
    child = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(put()))
    child.start()
    forked.set()
    holder.join()
    child.join(20)
    exit_code = child.exitcode
    child.kill()
    assert exit_code == 0
