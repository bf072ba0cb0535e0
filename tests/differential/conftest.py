import pytest
from tests.differential.world import World


@pytest.fixture(scope="module")
def world():
    with World() as opened:
        yield opened
