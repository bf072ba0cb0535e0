"""Every client authenticates with tokens from the user's callback, on both engines."""

import uuid

import pytest
from tests.architecture.source_roots import ROOT
from tests.security.acls import grant_all
from tests.security.components import await_undone, compensator, fail_a_workflow, faust_worker, processor
from tests.security.secured_broker import secret_of

from amends.kafka.admin.group_query import ask_coordinator
from amends.kafka.admin.topics import create_topics
from amends.kafka.settings import KafkaSettings
from amends.schemas.topics import FAUST, TRANSACTIONS

pytestmark = [pytest.mark.kafka]


@pytest.mark.parametrize("engine", [TRANSACTIONS, pytest.param(FAUST, marks=pytest.mark.exhaustive)])
def test_a_workflow_is_undone_with_tokens_from_a_callback(secured, engine, topic_prefix, tmp_path, monkeypatch):
    def settings(part):
        given = secured.settings("OAUTHBEARER", part, topic_prefix)
        config = [secured.endpoint.token_url, part, secret_of(part), str(secured.endpoint.authority.file)]
        options = {name: given.options[name] for name in ("security.protocol", "sasl.mechanism", "ssl.ca.location")}
        options["sasl.oauthbearer.callback"] = "tests.security.token_callbacks:token"
        options["sasl.oauthbearer.config"] = "|".join(config)
        return KafkaSettings(**given.model_dump(exclude={"options"}), options=options)

    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    grant_all(secured, topic_prefix, engine)
    create_topics(settings("topics"), engine)
    workflow_id = f"w-{uuid.uuid4().hex[:8]}"
    own = settings("processor")
    with faust_worker(own, tmp_path) if engine == FAUST else processor(own), compensator(settings("compensator")):
        fail_a_workflow(settings("agents"), workflow_id)
        await_undone(workflow_id)
        assert ask_coordinator(own, "members", topic_prefix, 30)["members"] == 1
