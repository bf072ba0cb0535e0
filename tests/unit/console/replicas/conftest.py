import contextlib

import pytest
from tests.support.empty_stores import POSTGRES, empty_database

from amends.console.store.database import open_database
from amends.schemas.topics import Topics


@pytest.fixture(params=["sqlite", POSTGRES])
def database(request, tmp_path):
    location = empty_database(request.param, tmp_path / "console.db")
    with contextlib.closing(open_database(location, Topics().prefix)) as opened:
        yield opened
