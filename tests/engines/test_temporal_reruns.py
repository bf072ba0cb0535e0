"""Reruns and joins on Temporal's server, with a worker in the test's process and a `Sandbox` in place of Kafka."""

import asyncio
import contextlib
import uuid
from datetime import timedelta

import pytest
from temporalio import activity, workflow
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import ResetWorkflowExecutionRequest
from temporalio.client import Client, WorkflowFailureError
from temporalio.common import RetryPolicy, WorkflowIDConflictPolicy, WorkflowIDReusePolicy
from temporalio.exceptions import ApplicationError, WorkflowAlreadyStartedError
from temporalio.worker import Replayer, UnsandboxedWorkflowRunner, Worker
from tests.engines.orders.harness import DEADLINE_S

from amends.integrations.temporal import AmendsPlugin
from amends.testing import Sandbox
from amends.tools import compensable

pytestmark = pytest.mark.sampled

WORLD: list[str] = []
BUGS: set[str] = set()
WITHIN = timedelta(seconds=90)


@activity.defn
@compensable("reruns.put", idempotency="natural")
async def put(item: str) -> str:
    WORLD.append(f"+{item}")
    return item


@put.undo(arguments={"item": "output"}, idempotency="natural", commutes=True)
def remove(item: str) -> None:
    WORLD.append(f"-{item}")


@activity.defn
async def start_or_join(id: str) -> None:
    await activity.client().start_workflow(
        "Plan",
        [],
        id=id,
        task_queue=activity.info().task_queue,
        id_conflict_policy=WorkflowIDConflictPolicy.USE_EXISTING,
    )


@workflow.defn
class Plan:
    def __init__(self):
        self.is_waiting = self.may_go = False

    @workflow.signal
    def go_on(self):
        self.may_go = True

    @workflow.query
    def waits(self) -> bool:
        return self.is_waiting

    @workflow.run
    async def run(self, plan: list) -> None:
        for at, (verb, *what) in enumerate(plan):
            if verb == "child":
                with contextlib.suppress(WorkflowAlreadyStartedError):
                    await workflow.start_child_workflow(
                        "Plan", what[1], id=what[0], id_reuse_policy=WorkflowIDReusePolicy.REJECT_DUPLICATE
                    )
            elif verb == "wait":
                self.is_waiting = True
                await workflow.wait_condition(lambda: self.may_go)
            elif verb == "continue":
                workflow.continue_as_new(plan[at + 1 :])
            elif verb in ("fail", "bug", "fail once"):
                if verb == "fail" or (verb == "bug" and BUGS) or (verb == "fail once" and workflow.info().attempt == 1):
                    raise ApplicationError("it fails")
            else:
                await workflow.execute_activity(verb, what[0], start_to_close_timeout=WITHIN)


class Stage:
    def __init__(self, box, client):
        self.box, self.client, self.queue = box, client, uuid.uuid4().hex

    async def start(self, *plan, **options):
        return await self.client.start_workflow("Plan", plan, id=uuid.uuid4().hex, task_queue=self.queue, **options)

    async def start_and_wait(self, *plan):
        handle = await self.start(*plan)
        async with asyncio.timeout(DEADLINE_S):
            while not await handle.query("waits"):  # noqa: ASYNC110 - nothing announces this
                await asyncio.sleep(0.05)
        return handle

    async def until(self, look):
        async with asyncio.timeout(DEADLINE_S):
            while not look():  # noqa: ASYNC110 - nothing announces these changes
                await asyncio.sleep(0.05)

    async def expect(self, handle, phase):
        id = f"temporal/default/{handle.id}/{handle.first_execution_run_id}"
        await self.until(lambda: id in self.box.workflows() and self.box.phase(id) == phase)

    async def share(self, *rest):
        """Starts a parent that waits and then fails, and returns it with the id of its child."""
        id = uuid.uuid4().hex
        parent = await self.start_and_wait(["child", id, [["put", "shared"], *rest]], ["wait"], ["fail"])
        await self.until(lambda: WORLD == ["+shared"])
        if not rest:
            await self.client.get_workflow_handle(id).result()
        return parent, id

    async def reset(self, handle, completed_task):
        events = (await handle.fetch_history()).events
        ends = [event.event_id for event in events if event.HasField("workflow_task_completed_event_attributes")]
        request = ResetWorkflowExecutionRequest(
            namespace="default",
            workflow_execution=WorkflowExecution(workflow_id=handle.id),
            workflow_task_finish_event_id=ends[completed_task],
            request_id=uuid.uuid4().hex,
        )
        await self.client.workflow_service.reset_workflow_execution(request)
        return self.client.get_workflow_handle(handle.id)


@pytest.fixture
async def stage(temporal_server):
    WORLD.clear()
    BUGS.add("bug")
    with Sandbox() as box:
        client = await Client.connect(temporal_server.address, plugins=[AmendsPlugin(unclassified="allow")])
        made, runner = Stage(box, client), UnsandboxedWorkflowRunner()
        activities = [put, start_or_join]
        async with Worker(
            client, task_queue=made.queue, workflows=[Plan], activities=activities, workflow_runner=runner
        ):
            yield made


async def refusal(handle):
    with pytest.raises(WorkflowFailureError) as raised:
        await handle.result()
    error = raised.value.cause.cause or raised.value.cause
    assert error.type == "WorkflowTurned"
    return error.message


async def replay(handle):
    replayer = Replayer(workflows=[Plan], workflow_runner=UnsandboxedWorkflowRunner(), plugins=[AmendsPlugin()])
    await replayer.replay_workflow(await handle.fetch_history())


@pytest.mark.parametrize(
    ("completed_task", "rest", "waited"),
    [(0, [], "1s"), (-1, [], "1s"), (-1, [["continue"]], "1s"), (-1, [], "3h")],
    ids=["to the start", "to the end", "before continuing as new", "after the eviction"],
)
async def test_a_reset_after_the_rollback_fails(stage, completed_task, rest, waited):
    handle = await stage.start(["put", "a"], ["bug"], *rest)
    await stage.expect(handle, "COMPENSATED")
    stage.box.advance(waited)
    BUGS.clear()
    again = await stage.reset(handle, completed_task)
    assert "rolled back" in await refusal(again)
    assert WORLD == ["+a", "-a"]
    await replay(again)


@pytest.mark.parametrize("first", [[], [["put", "a"]]], ids=["it failed without effects", "it is running"])
async def test_a_reset_of_a_workflow_that_is_not_rolled_back_completes(stage, first):
    handle = await stage.start_and_wait(*first, ["wait"], ["bug"])
    if not first:
        await handle.signal("go_on")
        with pytest.raises(WorkflowFailureError):
            await handle.result()
    BUGS.clear()
    again = await stage.reset(handle, -1)
    with contextlib.suppress(Exception):  # the reset repeats an earlier signal, which may have ended the run
        await again.signal("go_on")
    await again.result()
    await stage.expect(handle, "SUCCEEDED")
    assert ["+a"] * len(first) == WORLD


async def test_the_retry_of_a_continued_run_fails_although_it_has_no_activity(stage):
    handle = await stage.start(["put", "a"], ["continue"], ["fail once"], retry_policy=RetryPolicy(maximum_attempts=2))
    assert "continued as new" in await refusal(handle)
    await stage.until(lambda: WORLD == ["+a", "-a"])


async def test_a_retry_makes_its_calls_after_the_undos_of_the_failed_run(stage):
    retries = RetryPolicy(initial_interval=timedelta(milliseconds=1))
    await (await stage.start(["put", "a"], ["fail once"], retry_policy=retries)).result()
    assert WORLD == ["+a", "-a", "+a"]


async def test_a_cron_run_makes_its_calls_after_the_undos_of_the_failed_run(stage):
    handle = await stage.start(["put", "a"], ["fail"], cron_schedule="@every 1s")
    await stage.until(lambda: len(WORLD) >= 5)
    await stage.client.get_workflow_handle(handle.id).terminate()
    assert WORLD[:5] == ["+a", "-a", "+a", "-a", "+a"]


@pytest.mark.parametrize("second_fails", [False, True])
@pytest.mark.parametrize("way", ["child", "start_or_join"])
async def test_a_child_that_a_second_workflow_has_joined_is_undone_only_if_both_fail(stage, way, second_fails):
    first, id = await stage.share(*([["wait"]] if way == "start_or_join" else []))
    second = await stage.start_and_wait(["put", "own"], [way, id, []], ["wait"], *[["fail"]] * second_fails)
    if way == "start_or_join":
        await stage.client.get_workflow_handle(id).signal("go_on")
        await stage.client.get_workflow_handle(id).result()
    await first.signal("go_on")
    await stage.expect(first, "COMPENSATED")
    assert WORLD == ["+shared", "+own"]
    await second.signal("go_on")
    await stage.expect(second, "COMPENSATED" if second_fails else "SUCCEEDED")
    if second_fails:
        await stage.until(lambda: "-shared" in WORLD)
    else:
        [child] = [each for each in stage.box.workflows() if id in each]
        await stage.until(lambda: stage.box.runtime.ledger.last_status(child).attributes["shared"] == "keep")
    assert (WORLD.count("-shared"), stage.box.incidents()) == (second_fails, [])
    await replay(second)


async def test_an_operator_decides_on_a_child_that_a_client_has_joined(stage):
    first, id = await stage.share(["wait"])
    existing = WorkflowIDConflictPolicy.USE_EXISTING
    child = await stage.client.start_workflow("Plan", [], id=id, task_queue=stage.queue, id_conflict_policy=existing)
    await child.signal("go_on")
    await child.result()
    await first.signal("go_on")
    await stage.until(lambda: sorted(each.kind for each in stage.box.incidents()) == ["child_waits", "shared_work"])
    assert WORLD == ["+shared"]


async def test_a_workflow_that_finds_its_child_already_run_and_undone_fails(stage):
    first, id = await stage.share()
    await first.signal("go_on")
    await stage.until(lambda: WORLD == ["+shared", "-shared"])
    assert "has been rolled back" in await refusal(await stage.start(["child", id, []]))
