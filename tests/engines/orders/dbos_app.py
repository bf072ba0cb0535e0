"""A DBOS application that follows the plans on its queue. Its argument is the URL of the system database."""

import asyncio
import contextlib
import sys
import threading

from dbos import DBOS, SetEnqueueOptions, SetWorkflowID
from dbos._serialization import DBOSDefaultSerializer
from tests.engines.orders import harness, warehouse

from amends.integrations.dbos import protect


def serialize_or_crash(data, serialize=DBOSDefaultSerializer.serialize):
    warehouse.crash_before_the_engine_stores(data)
    return serialize(data)


DBOSDefaultSerializer.serialize = serialize_or_crash
RETRIES = {"retries_allowed": True, "interval_seconds": 0.1, "max_attempts": 5}
reserve = DBOS.step(**RETRIES)(warehouse.reserve)
reserve_async = DBOS.step(**RETRIES)(warehouse.reserve_async)


def act(order, action):
    if isinstance(action, list):
        if action[0] == "detached":
            DBOS.start_workflow(follow, order, action[1:])
        elif action[0] == "shared":
            with SetWorkflowID(f"shared-{order}"):
                follow(order, action[1:])
        elif action[0] == "deduplicated":
            with SetEnqueueOptions(deduplication_id=order, duplication_policy="return-existing"):
                DBOS.enqueue_workflow("orders", follow, order, action[1:])
        else:
            follow(order, action)
        return
    verb, _, item = action.partition(":")
    if verb == "reserve":
        reserve(order, item)
    elif verb == "async":
        DBOS.run_step({"name": "reserve async", **RETRIES}, warehouse.reserve_async, order=order, item=item)
    elif verb in ("hold", "pack"):
        DBOS.run_step({"name": verb}, getattr(warehouse, verb), order, item)
    elif verb == "try":
        with contextlib.suppress(TimeoutError):
            DBOS.run_step({"name": "reserve"}, warehouse.reserve, order, item)
    elif verb == "wait":
        warehouse.mark(order, f"workflow {DBOS.workflow_id}")
        warehouse.mark(order, "waiting")
        DBOS.recv(timeout_seconds=3_600)
    elif verb == "sleep":
        DBOS.sleep(harness.SLEEP_S)
    elif verb == "fail" or warehouse.mark(order, verb):
        raise RuntimeError("out of stock")


@DBOS.workflow()
def follow(order, plan):
    for action in plan:
        act(order, action)


@DBOS.workflow(max_recovery_attempts=1)
def impatient(order, plan):
    for action in plan:
        act(order, action)


@DBOS.workflow()
async def in_parallel(order, items):
    await asyncio.gather(*(reserve_async(order, item) for item in items))
    raise RuntimeError("out of stock")


config = {"name": "shop", "application_version": "1", "system_database_url": sys.argv[1], "enable_otlp": False}
DBOS(config=config)
watcher = protect(name="shop", **harness.OPTIONS)
DBOS.launch()
DBOS.register_queue("orders", polling_interval_sec=0.2)
warehouse.mark(sys.argv[1], "launched")
with watcher:
    threading.Event().wait()
