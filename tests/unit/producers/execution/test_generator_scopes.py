"""Which workflow a call belongs to when generators open, suspend and abandon their blocks."""

import asyncio
import contextlib
import contextvars
import gc
import inspect
from concurrent.futures import ThreadPoolExecutor

import pytest
from fastapi import Depends, FastAPI
from fastapi.responses import StreamingResponse
from fastapi.testclient import TestClient
from tests.support.generator_agents import book, book_async, decorated_async, gathering, with_event_loop
from tests.support.shop_tools import wait_for

from amends.producers import ProducerSettings, recorder, workflow
from amends.producers.testing import memory_runtime
from amends.schemas.commands import Phase
from amends.schemas.contract import Contract, Effect
from amends.tools import OutsideWorkflow, compensable


@compensable("generators.plain")
def plain() -> str:
    return "ran"


for tool in (book, book_async, plain):
    tool.undo(arguments={}, idempotency="natural", commutes=True)(lambda: None)


@pytest.fixture(autouse=True)
def ledger():
    with memory_runtime() as memory:
        yield memory.ledger


def parent_of(ledger, name):
    return ledger.events(name)[0].parent_workflow_id


@contextlib.contextmanager
def managed(name):
    with workflow(name) as wf:
        yield wf


def direct(name):
    with workflow(name):
        yield
        yield book()


def through_manager(name):
    with managed(name):
        yield
        yield book()


def through_exit_stack(name):
    with contextlib.ExitStack() as stack:
        (lambda: stack.enter_context(managed(name)))()
        yield
        yield book()


def delegating(name):
    with workflow(name):
        yield
        yield from (book() for _ in range(1))


@workflow.run("{name}")
def decorated(name):
    yield
    yield book()


async def direct_async(name):
    async with workflow(name):
        yield
        yield await book_async()


STREAMS = [direct, through_manager, through_exit_stack, delegating, with_event_loop, decorated]


@pytest.mark.parametrize("stream", STREAMS)
@pytest.mark.parametrize("step", [next, lambda generator: contextvars.copy_context().run(next, generator)])
def test_interleaved_generators_keep_their_own_calls(ledger, stream, step):
    ada, bob = stream("ada"), stream("bob")
    assert [step(each) for each in (ada, bob, ada, bob)] == [None, None, "ada", "bob"]
    list(ada)
    with pytest.raises(RuntimeError):
        bob.throw(RuntimeError())
    assert (ledger.phase("ada"), ledger.phase("bob")) == (Phase.SUCCEEDED, Phase.TURNED)
    assert parent_of(ledger, "bob") is None
    with pytest.raises(OutsideWorkflow):
        book()


@pytest.mark.parametrize("stream", [direct_async, decorated_async])
@pytest.mark.parametrize("step", [anext, lambda generator: asyncio.ensure_future(anext(generator))])
async def test_interleaved_async_generators_keep_their_own_calls(ledger, stream, step):
    ada, bob = stream("ada"), stream("bob")
    assert [await step(each) for each in (ada, bob, ada, bob)] == [None, None, "ada", "bob"]
    await anext(ada, None)
    with pytest.raises(RuntimeError):
        await bob.athrow(RuntimeError())
    assert (ledger.phase("ada"), ledger.phase("bob")) == (Phase.SUCCEEDED, Phase.TURNED)
    assert parent_of(ledger, "bob") is None


@pytest.mark.parametrize("stream", STREAMS)
def test_a_reader_keeps_its_own_workflow(ledger, stream):
    with workflow("reader"):
        assert [(item, book()) for item in stream("ada")] == [(None, "reader"), ("ada", "reader")]
    assert parent_of(ledger, "ada") == "reader"


def test_a_block_inside_a_generators_block_is_its_child(ledger):
    def child():
        with workflow("child"):
            return book()

    def stream():
        with workflow("ada"):
            yield
            yield child(), book()

    ada, bob = stream(), direct("bob")
    next(ada), next(bob)
    with workflow("reader"):
        assert list(ada) == [("child", "ada")]
    list(bob)
    assert (parent_of(ledger, "child"), parent_of(ledger, "reader")) == ("ada", None)


def test_a_reader_of_two_is_refused_and_a_reader_of_one_is_not():
    ada, bob = direct("ada"), direct("bob")
    next(ada), next(bob)
    with pytest.raises(OutsideWorkflow, match=r"ambiguous.*generator \(direct\).*workflow\.run"):
        book()
    with pytest.raises(OutsideWorkflow, match="ambiguous"):
        recorder.step("crm.update", contract=Contract("crm.update", Effect.COMPENSABLE)).__enter__()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(bob.close).result()
    assert book() == "ada"
    ada.close()


def test_a_call_after_a_generators_block_is_not_lent_to_its_sibling():
    def stream(name):
        with workflow(name):
            yield
        book()

    ada, bob = stream("ada"), stream("bob")
    next(ada), next(bob)
    with pytest.raises(OutsideWorkflow):
        next(ada)
    bob.close()


def test_observe_mode_runs_an_ambiguous_call_unrecorded():
    with memory_runtime(ProducerSettings(mode="observe")) as memory:
        ada, bob = direct("ada"), direct("bob")
        next(ada), next(bob)
        assert plain() == "ran"
        ada.close(), bob.close()
        assert not memory.ledger.steps("ada") + memory.ledger.steps("bob")


async def test_a_task_is_refused_only_if_two_blocks_could_have_started_it():
    assert [item async for item in gathering("alone")] == [None, "alone"]
    ada, bob = gathering("ada"), gathering("bob")
    await anext(ada), await anext(bob)
    with pytest.raises(OutsideWorkflow, match="ambiguous"):
        await anext(ada)
    await bob.aclose()


async def test_a_task_belongs_to_the_inner_of_one_generators_blocks():
    async def stream():
        async with workflow("outer"), workflow("inner"):
            yield await asyncio.create_task(book_async())

    assert [item async for item in stream()] == ["inner"]


@pytest.fixture
def two_fixtures():
    with workflow("outer"), managed("inner"):
        yield


def test_fixtures_and_context_managers_open_blocks_for_their_callers(ledger, two_fixtures):
    assert book() == "inner"
    with managed("innermost"):
        assert book() == "innermost"
    assert parent_of(ledger, "innermost") == "inner"


@pytest.mark.parametrize("stream", [direct, decorated])
def test_a_generator_that_is_collected_while_a_lock_is_held_ends_its_workflow(ledger, stream):
    with memory_runtime() as memory:
        cycle = [stream("ada")]
        cycle.append(cycle)
        next(cycle[0])
        with memory.runtime._heartbeat_thread._lock:
            del cycle
            gc.collect()
        wait_for(
            lambda: any(event.error and "GeneratorExit" in event.error.type for event in memory.ledger.events("ada"))
        )
        with pytest.raises(OutsideWorkflow):
            book()


def test_bind_keeps_every_kind_of_function_in_its_workflow():
    async def coroutine():
        return await book_async()

    def generator():
        return (yield book()), book()

    async def async_generator():
        yield await book_async()

    async def read(items):
        return [item async for item in items]

    with workflow("ada") as ada, workflow("bob", detached=True):
        assert inspect.iscoroutinefunction(ada.bind(coroutine))
        for function in (coroutine, book_async, lambda: coroutine()):
            assert asyncio.run(ada.bind(function)()) == "ada"
        assert asyncio.run(read(ada.bind(async_generator)())) == ["ada"]
        items = ada.bind(generator)()
        assert (next(items), book()) == ("ada", "bob")
        with pytest.raises(StopIteration) as stop:
            items.send("sent")
        assert stop.value.value == ("sent", "ada")


@pytest.mark.parametrize("stream", [direct, decorated, direct_async, decorated_async])
def test_a_fastapi_streaming_body_keeps_its_workflow(ledger, stream):
    app = FastAPI()

    async def body():
        async for item in StreamingResponse(stream("ada")).body_iterator:
            yield item or ""

    app.get("/")(lambda: StreamingResponse(body()))
    assert TestClient(app).get("/").text == "ada"
    assert ledger.phase("ada") is Phase.SUCCEEDED


def test_fastapi_dependencies_work_or_name_the_cause(ledger):
    def in_thread():
        with workflow("thread"):
            yield

    async def in_task():
        async with workflow("task"):
            yield

    def endpoint():
        return book()

    app = FastAPI()
    app.get("/thread", dependencies=[Depends(in_thread)])(endpoint)
    app.get("/task", dependencies=[Depends(in_task)])(endpoint)
    assert TestClient(app).get("/task").json() == "task"
    with pytest.raises(OutsideWorkflow, match=r"generator \(.*in_thread\).*`async def`"):
        TestClient(app).get("/thread")
    assert ledger.phase("thread") is Phase.TURNED
