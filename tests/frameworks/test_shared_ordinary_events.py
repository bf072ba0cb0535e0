"""Generated conversations whose requests arrive twice, are retried or stopped, or lose their worker.

`CONVERSATION_SEEDS=100-399` runs other seeds, and `CONVERSATION_SEEDS=123` runs one.
"""

import os
from functools import partial

import pytest
from tests.frameworks.differential.chat_apps import APPS
from tests.frameworks.differential.conversations import Conversation
from tests.frameworks.driver import selected_frameworks

from amends.integrations.agents.begin import arrival
from amends.integrations.agents.conversation.paused_calls import PausedCalls
from amends.integrations.agents.writes.listed_writes import OpenWrite
from amends.producers.flows import verdict
from amends.schemas.facts import Resolution, Timeout
from amends.schemas.rules.repeats import Likeness

pytestmark = pytest.mark.sampled

FIRST, _, LAST = os.environ.get("CONVERSATION_SEEDS", "0-59").partition("-")
SEEDS = range(int(FIRST), int(LAST or FIRST) + 1)


def find_problems(app, seeds, **options):
    for seed in seeds:
        conversation = Conversation(seed, app, **options)
        if problems := conversation.play():
            yield seed, "\n".join([*conversation.story, *problems])


# The rules are the core's, so two frameworks are enough.
if names := sorted(APPS.keys() & set(selected_frameworks())):

    @pytest.fixture(params=names)
    def app(request):
        return APPS[request.param]

    @pytest.fixture(params=[{"overlap": "refuse"}, {"chat": True}], ids=["all or nothing", "chat"])
    def options(request):
        return request.param

    def test_each_effect_that_was_reported_is_there_once_and_no_other_remains(app, options):
        if problems := [story for _, story in find_problems(partial(app, **options), SEEDS)]:
            pytest.fail("\n\n".join(["Repeat one with CONVERSATION_SEEDS=<seed>.", *problems]), pytrace=False)

    def test_without_an_event_nothing_is_refused_and_no_incident_opens(app, options):
        assert not any(find_problems(partial(app, **options), range(10), of_messages=(), of_approvals=()))

    def test_the_conversations_show_a_second_run_that_takes_a_task_from_its_live_owner(app, monkeypatch):
        events = {"of_messages": (), "of_approvals": ("twice at once",)}
        with monkeypatch.context() as without:
            without.setattr(arrival, "Exclusive", lambda *_, **__: None)
            without.setattr(verdict, "_is_finding", lambda event, *_: isinstance(event, Resolution | Timeout))
            seed = next(seed for seed, story in find_problems(app, range(300), **events) if "was told" in story)
        assert not any(find_problems(app, [seed], **events))

    def test_the_conversations_show_a_second_task_that_repeats_a_call(app, monkeypatch):
        unnamed, events = partial(app, names_messages=False), {"of_messages": ("twice at once",), "of_approvals": ()}
        for seed in range(300):
            with monkeypatch.context() as without:
                without.setattr(PausedCalls, "find_conflict", lambda *_: None)
                without.setattr(OpenWrite, "compare", lambda *_: Likeness.NONE)
                is_doubled = any("shop has [2" in story for _, story in find_problems(unnamed, [seed], **events))
            if is_doubled and not any(find_problems(unnamed, [seed], **events)):
                return
        pytest.fail("no conversation doubles an effect only without the check of equal calls")
