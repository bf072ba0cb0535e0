"""What a job tells Celery or RQ to do next is no verdict on its work."""

import pytest
import rq
from celery import Celery
from celery.exceptions import Ignore
from redis import Redis
from tests.support.service_world import WORLD, charge

from amends.producers import workflow
from amends.testing import Sandbox

ANSWERS = []


@pytest.fixture
def sandbox():
    WORLD.clear()
    with Sandbox() as opened:
        yield opened


@workflow.run("ship-{order}", retry_within="30m", remember_for="14d")
def ship(order: str):
    charge(order)
    return ANSWERS.pop(0)


@workflow.run("ship-{order}", retry_within="30m", remember_for="14d")
async def ship_async(order: str):
    charge(order)
    return ANSWERS.pop(0)


@pytest.mark.filterwarnings("ignore::DeprecationWarning:rq", "ignore::ResourceWarning")
@pytest.mark.parametrize("function", [ship, ship_async])
def test_an_rq_job_that_returns_retry_is_continued(sandbox, redis_url, function, monkeypatch):
    monkeypatch.setattr(rq.SimpleWorker, "_install_signal_handlers", lambda _: None)
    ANSWERS[:] = [rq.Retry(max=3), "shipped"]
    with Redis.from_url(redis_url) as connection:
        queue = rq.Queue(function.__name__, connection=connection)
        job = queue.enqueue(function, "a")
        rq.SimpleWorker([queue], connection=connection).work(burst=True, logging_level="ERROR")
        assert job.return_value() == "shipped"
    sandbox.advance("1h")
    assert (WORLD, sandbox.incidents()) == (["+a"], [])


@pytest.mark.parametrize(("is_replaced", "books"), [(True, ["+a"]), (False, ["+a", "-a"])])
def test_a_replaced_celery_task_has_succeeded_but_an_ignored_one_has_not(sandbox, is_replaced, books):
    with Celery(broker="memory://", backend="cache+memory://", set_as_current=False) as app:

        @app.task(bind=True, shared=False)
        @workflow.run("fulfil-{order}", retry_within="30m")
        def fulfil(task, order: str):
            charge(order)
            if is_replaced:
                task.replace(app.signature("deliver"))
            raise Ignore

        fulfil.push_request(id="first", called_directly=False)
        with pytest.raises(Ignore):
            fulfil.run("a")
    sandbox.advance("1h")
    assert (WORLD, sandbox.incidents()) == (books, [])
