"""Fixtures of the framework suite. They need nothing from tests/conftest.py, which separate environments leave out."""

from __future__ import annotations

import gc
import os
from zlib import crc32

import pytest
from tests.frameworks import travel
from tests.frameworks.driver import CORE_DRIVERS, FEATURES, FRAMEWORKS, GATEWAY, load_driver, selected_frameworks
from tests.frameworks.gateway_gaps import find_gap
from tests.frameworks.servers import running_amends
from tests.frameworks.world import VARIABLE, World

from amends.integrations.agents.conversation import messages
from amends.testing import Sandbox

# The suites import large frameworks, and with the default thresholds the collector would scan them again and again.
gc.set_threshold(20_000, 20, 20)

# amends would refuse these as unknown settings. Where tests/conftest.py is loaded, it has taken them already.
GIVEN_KAFKA = os.environ.pop("AMENDS_TEST_KAFKA", None)
GIVEN_REDIS = os.environ.pop("AMENDS_TEST_REDIS", None)
os.environ.pop("AMENDS_TEST_SERVERS", None)


@pytest.fixture(params=selected_frameworks())
def framework(request):
    return request.param


def pytest_collection_finish():
    gc.freeze()


def is_left_to_others(topic, framework):
    """CI runs a shared topic with the core drivers and every second other framework."""
    others = [name for name in FRAMEWORKS if name not in CORE_DRIVERS]
    is_shared = topic.startswith(("test_shared_", "test_real_"))
    return is_shared and framework in others and (crc32(topic.encode()) + others.index(framework)) % 2 == 1


def pytest_itemcollected(item):
    framework = item.callspec.params.get("framework") if hasattr(item, "callspec") else None
    # A rule that lives in the agent core needs two drivers. For the others, its test only repeats those.
    if item.get_closest_marker("core") and framework not in CORE_DRIVERS:
        item.add_marker("exhaustive")
    if is_left_to_others(item.path.stem, framework):
        item.add_marker("exhaustive")
    if framework == GATEWAY and (gap := find_gap(item.nodeid)):
        item.add_marker(pytest.mark.skip(f"{GATEWAY} lacks {gap}"))


def pytest_collection_modifyitems(items):
    def applies(item):
        return all(item.callspec.params["framework"] in mark.args for mark in item.iter_markers("only_for"))

    items[:] = filter(applies, items)


@pytest.fixture
def driver(framework):
    return load_driver(framework)


@pytest.fixture
def needs(framework, driver):
    """A function that skips the test if the driver has declared that its framework lacks a feature."""
    assert set(driver.lacks) <= set(FEATURES)

    def skip_without(*features):
        for feature in features:
            assert feature in FEATURES
            if reason := driver.lacks.get(feature):
                pytest.skip(f"{framework} lacks {feature}: {reason}")

    return skip_without


@pytest.fixture
def world(tmp_path, monkeypatch):
    monkeypatch.setenv(VARIABLE, str(tmp_path))
    World().reset()
    return World()


@pytest.fixture
def backend(world):
    """The real state machine and the travel tools' undos, in this process."""
    with Sandbox(contracts=travel.CONTRACTS) as sandbox:
        yield sandbox


@pytest.fixture(scope="session")
def deployment(request, tmp_path_factory):
    """A processor and a compensator on Kafka and Redis, shared by the session."""
    try:
        kafka, redis = request.getfixturevalue("kafka").bootstrap_servers, request.getfixturevalue("redis_url")
    except pytest.FixtureLookupError:
        kafka, redis = GIVEN_KAFKA, GIVEN_REDIS
    with running_amends(kafka, redis, tmp_path_factory.mktemp("deployment")) as running:
        yield running


@pytest.fixture
def count_unnamed_warnings(caplog):
    """A function that counts the warnings about a conversation whose id the framework has generated."""
    from amends.integrations.agents.conversation import paused_calls

    paused_calls._warn_of_generated_id.cache_clear()
    return lambda: caplog.text.count("write_itinerary is called in the first message")


@pytest.fixture
def count_duplicate_warnings(caplog):
    """Run the test inside `answering`, with a function that counts the warnings that this stops no duplicate."""
    messages.warn_of_generated_thread.cache_clear()
    with messages.answering("job-1"):
        yield lambda: caplog.text.count("cannot stop a duplicate")
