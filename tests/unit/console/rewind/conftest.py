import contextlib

import pytest
from tests.support.empty_stores import empty_database
from tests.support.rewind_bench import RewindBench

from amends.console.store import Store
from amends.schemas.topics import Topics


@pytest.fixture
def database():
    """The kind of database. Parametrize a test with it to run that test on both."""
    return "sqlite"


@pytest.fixture
def bench(pipeline, tmp_path, database):
    location = empty_database(database, tmp_path / "console.db")
    with contextlib.closing(Store(location, Topics())) as store:
        yield RewindBench(pipeline, store)


@pytest.fixture
def service(bench):
    return bench.rewinds()
