"""Builds the scripted travel agents of the shared suite."""

from __future__ import annotations

import asyncio
import uuid
from contextlib import ExitStack

import pytest
from tests.frameworks import travel
from tests.frameworks.driver import Blueprint, Call, Script

PROMPT = "Book my trip."
THREAD = "trip-7"


class ModelDown(Exception):  # noqa: N818
    pass


def call(tool, **arguments):
    """Return a model response with one call, which has a new id. Add responses to get parallel calls."""
    return [Call(tool, arguments, f"call_{uuid.uuid4().hex[:12]}")]


def flight(city="Rome"):
    return call("book_flight", city=city)


def hotel(city="Rome"):
    return call("book_hotel", city=city)


def car(company):
    """`travel.book_car` misbehaves for the companies Full, Busy, Deaf, Slow and Fatal."""
    return call("book_car", company=company)


def begin_during_outage(backend, script):
    """Keep the ledger down until the model is next asked."""
    outage, respond = ExitStack(), script.respond
    outage.enter_context(backend.ledger_down())

    def end_outage(request):
        outage.close()
        return respond(request)

    script.respond = end_outage


class Trip:
    """A protected agent whose model gives the responses `turns`. `tools` adds to the usual ones or replaces them."""

    def __init__(self, driver, *turns, tools=(), needs_approval=(), name="travel", thread=THREAD, **options):
        self.driver, self.thread, self.script = driver, thread, Script(*turns)
        by_name = {tool.__name__: tool for tool in (*travel.TOOLS, *tools)}
        self.blueprint = Blueprint(self.script, list(by_name.values()), frozenset(needs_approval), name=name)
        self.runs = []
        self.options = {"contracts": travel.CONTRACTS, "on_end": self.runs.append, **options}
        self.rebuild()

    def rebuild(self):
        """Replace the agent, as another process would. Only the blueprint's storage carries over."""
        self.agent = self.driver.protect(self.driver.build(self.blueprint), **self.options)

    @property
    def workflow_id(self):
        return self.runs[-1].workflow_id

    async def run(self, prompt=PROMPT):
        return await self.driver.run(self.agent, prompt, self.thread)

    def run_sync(self):
        return self.driver.run_sync(self.agent, PROMPT, self.thread)

    def stream(self):
        return self.driver.stream(self.agent, PROMPT, self.thread)

    async def resume(self, reply, *, approve=True):
        assert reply.pause is not None, "the run did not pause"
        self.rebuild()
        return await self.driver.resume(self.agent, reply.pause, self.thread, approve=approve)


def caused_by(error, kind):
    """Return whether `error` is a `kind`, or is a framework's wrapper around one."""
    if error is None or isinstance(error, kind):
        return error is not None
    return any(
        caused_by(inner, kind) for inner in (error.__cause__, error.__context__, *getattr(error, "exceptions", ()))
    )


def fails_with(kind):
    return pytest.raises(Exception, check=lambda error: caused_by(error, kind))


class Team:
    """A protected agent that books flights and cars, with sub-agents that have all the travel tools."""

    def __init__(self, driver, turns, *, needs_approval=(), own_protect=False, options=None, **sub_agents):
        self.driver, self.script, self.own_protect = driver, Script(*turns), own_protect
        self.blueprint = Blueprint(self.script, [travel.book_flight, travel.book_car])
        tools = [tool for tool in travel.TOOLS if tool is not travel.send_postcard]
        self.inner = [
            Blueprint(Script(*script), tools, frozenset(needs_approval), self.blueprint.storage, name)
            for name, script in sub_agents.items()
        ]
        self.runs, self.inner_runs = [], []
        self.options = {"contracts": travel.CONTRACTS, "on_end": self.runs.append, **(options or {})}
        self.options["contracts"] = [*self.options["contracts"], *driver.contracts_for_delegation(sub_agents)]
        self.rebuild()

    def rebuild(self):
        inner = {each.name: self.driver.build_sub_agent(each) for each in self.inner}
        if self.own_protect:
            options = {"contracts": travel.CONTRACTS, "on_end": self.inner_runs.append, "requires": ["book_hotel"]}
            inner = {name: self.driver.protect(agent, **options) for name, agent in inner.items()}
        self.agent = self.driver.protect(self.driver.build_delegating(self.blueprint, inner), **self.options)

    def run(self):
        return asyncio.run(self.driver.run(self.agent, PROMPT, THREAD))

    def resume(self, reply, *, approve=True):
        assert reply.pause is not None, "the run did not pause"
        self.rebuild()
        return asyncio.run(self.driver.resume(self.agent, reply.pause, THREAD, approve=approve))
