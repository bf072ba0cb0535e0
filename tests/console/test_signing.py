"""Signed decisions on real Kafka. The payment service's own records decide whether a decision had an effect."""

from __future__ import annotations

import contextlib
import json
import re
import shutil
import stat
import subprocess
import sys
import time
import uuid

import httpx
import pytest
from tests.console import shop as tools
from tests.console.deployment import (
    AMENDS,
    DEADLINE_S,
    Deployment,
    component,
    doctor,
    read_login_token,
    running_console,
)
from tests.console.shop import LANE, running_shop
from tests.support.kafka_helpers import ROOT, eventually

from amends.console.decisions.approvals import build_approval_decision, parse_approval_request
from amends.kafka.admin.topics import create_topics
from amends.kafka.consume.base import HEAD
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.produce.publisher import Publisher
from amends.kafka.settings import KafkaSettings, load_settings
from amends.kafka.signing.check import check_signing
from amends.kafka.signing.settings import KEY_FILE, TRUST_FILE
from amends.local.supervision.child_process import free_port
from amends.producers import ProducerSettings
from amends.producers.execution.kafka_ledger import kafka_runtime
from amends.schemas.facts import Decision
from amends.schemas.rules.incident_decisions import UNVERIFIED_DECISION
from amends.schemas.serialization.codec import encode

pytestmark = pytest.mark.sampled

AGENT = """
import sys
from amends.producers import workflow
from tests.console.shop import wire
with workflow(sys.argv[2], agent="payer", requested_by="ann"):
    wire.options(approval_within="10m")(int(sys.argv[1]), sys.argv[2], 50_000, "EUR")
"""


class Site(Deployment):
    """An installation whose processes a test starts itself."""

    def keys(self, *arguments):
        code, out, err = self.cli("keys", *arguments, "--trust-file", str(self.directory / "trust.json"), "--json")
        assert code == 0, err
        return json.loads(out)

    def turn_signing_on(self):
        self.keys("init", "--key-file", str(self.directory / "first.pem"))
        self.env[TRUST_FILE] = str(self.directory / "trust.json")

    def decide(self, *arguments, key=None, **variables):
        variables |= {} if key is None else {KEY_FILE: str(self.directory / key)}
        return self.cli(*arguments, "--reason", "checked", "--yes", **variables)

    def processor(self, *arguments):
        return component(["processor", *arguments], self.env, self.directory / "processor.log")

    def wait_for_ignored(self, count):
        """Wait until the running processor has ignored this many decisions."""
        url = f"http://127.0.0.1:{self.env['AMENDS_PROCESSOR__HEALTH_PORT']}/metrics"

        def has_ignored():
            with contextlib.suppress(httpx.TransportError):
                return f"unverified_decisions_total {count}.0" in http.get(url).text

        with httpx.Client(trust_env=False) as http:  # a new client would load the CA certificates for each request
            eventually(lambda: has_ignored() or time.sleep(0.1), DEADLINE_S)

    def reports(self):
        return [incident for incident in self.open_incidents() if incident.kind == UNVERIFIED_DECISION]


@pytest.fixture
def site(kafka, redis_url, tmp_path, request):
    prefix, engine = f"t{uuid.uuid4().hex[:10]}", getattr(request, "param", "transactions")
    env = {
        "AMENDS_KAFKA__BOOTSTRAP_SERVERS": kafka.bootstrap_servers,
        "AMENDS_KAFKA__TOPIC_PREFIX": prefix,
        "AMENDS_KAFKA__LANES": LANE,
        "AMENDS_KAFKA__PARTITIONS": "2",
        "AMENDS_KAFKA__REPLICATION_FACTOR": "1",
        "AMENDS_PRODUCER__STANDING_WITHIN_MS": "120000",
        "AMENDS_PROCESSOR__APPLICATION_ID": prefix,
        "AMENDS_PROCESSOR__ENGINE": engine,
        "AMENDS_PROCESSOR__HEALTH_PORT": str(free_port()),
        "AMENDS_COMPENSATOR__REDIS_URL": redis_url,
        "AMENDS_COMPENSATOR__REGISTRY_PREFIX": prefix,
        "AMENDS_COMPENSATOR__PROCESSES": "1",
    }
    settings = load_settings(KafkaSettings, "kafka", env)
    create_topics(settings, engine)
    producer = load_settings(ProducerSettings, "producer", env)
    with running_shop() as shop, contextlib.closing(kafka_runtime(settings, producer)) as runtime:
        yield Site(settings, env, tmp_path, shop, runtime)


@contextlib.contextmanager
def waiting_agent(site):
    """Run an agent that asks for a wire transfer, and yield its process and its request."""
    command = [sys.executable, "-c", AGENT, str(site.shop.port), "wire-1"]
    with subprocess.Popen(command, cwd=ROOT, env=site.env, stderr=subprocess.PIPE, text=True) as agent:
        try:
            site.wait_for_incidents(["wire-1"])
            yield agent, parse_approval_request(site.open_incidents("wire-1")[0])
        finally:
            agent.kill()


@pytest.mark.parametrize("site", ["transactions", pytest.param("faust", marks=pytest.mark.exhaustive)], indirect=True)
def test_an_agent_cannot_approve_its_own_wire_transfer(site):
    site.turn_signing_on()
    with site.processor(), waiting_agent(site) as (agent, request):
        approve = "approvals", "approve", request.short_id, "--by", "cfo"
        code, _, err = site.decide(*approve)
        assert code == 2
        assert "no signing key" in err
        assert site.decide(*approve, **{TRUST_FILE: ""})[0] == 0  # the agent drops the setting
        site.wait_for_ignored(1)
        event = build_approval_decision(request, Decision.APPROVE, "cfo", "fine", int(time.time() * 1000), 600_000)
        with Publisher(site.settings) as publisher:
            publisher.publish_sync(site.settings.topics.ledger, key=b"wire-1", value=encode(event))
        site.wait_for_ignored(2)
        eventually(site.reports, DEADLINE_S)
        (report,) = site.reports()
        assert (report.attributes["claimed_by"], report.attributes["workflow_id"]) == ("cfo", "wire-1")
        assert "it is not signed" in (site.directory / "processor.log").read_text()
        assert [incident.kind for incident in site.open_incidents("wire-1")] == ["approval"]
        assert "cfo" not in site.cli("workflows", "show", "wire-1")[1]
        audit = site.cli("audit")[1]  # the second is `unverified` until the processor updates its incident
        assert (audit.count(": it is not signed"), "rejected: it is not signed" in audit) == (2, True)
        assert site.shop.wires("wire-1") == 0

        assert site.decide(*approve, key="first.pem")[0] == 0
        assert agent.wait(DEADLINE_S) == 0
        assert site.shop.wires("wire-1") == 1
        assert site.decide("incidents", "acknowledge", report.incident_id, key="first.pem")[0] == 0
        eventually(lambda: not site.reports(), DEADLINE_S)


def test_the_console_signs_and_copies_of_its_decisions_are_ignored(site):
    def paused():
        return [incident for incident in site.open_incidents() if incident.kind == "paused"]

    site.turn_signing_on()
    env = site.env | {KEY_FILE: str(site.directory / "first.pem"), "AMENDS_CONSOLE__GENERATE_LOGIN_TOKEN": "true"}
    with site.processor(), running_console(env, site.directory) as site.url:
        token = read_login_token(site.directory / "console.log")
        login = {"api": True, "AMENDS_CONSOLE__TOKEN": token}
        assert site.decide("pause", "--lane", LANE, api=True)[0] != 0  # loopback is no longer enough
        assert site.decide("pause", "--lane", LANE, **login)[0] == 0
        eventually(lambda: LANE in site.cli("incidents", "list", **login)[1], DEADLINE_S)
        with PartitionReader(site.settings) as reader:
            ends = reader.ends(site.settings.topics.ledger, [0, 1])
            pauses = [record for batch in reader.read(dict.fromkeys(ends, HEAD), ends) for record in batch]
        assert site.decide("resume", "--lane", LANE, **login)[0] == 0
        eventually(lambda: not paused(), DEADLINE_S)
        with Publisher(site.settings) as publisher:
            for record in pauses:
                publisher.publish_sync(record.topic, key=record.key, value=record.value, partition=record.partition)
        site.wait_for_ignored(2)
        assert not paused()
        eventually(lambda: "copy" in site.cli("audit", "--json", **login)[1], DEADLINE_S)


@pytest.mark.exhaustive
def test_logged_in_operators_decide_through_a_signing_console_and_an_agent_cannot(site):
    def token(name, role):
        code, out, err = site.cli("tokens", "create", name, "--role", role, **tokens)
        assert code == 0, err
        return {"api": True, "AMENDS_CONSOLE__TOKEN": out.strip()}

    def succeed(*arguments, login):
        code, out, err = site.decide(*arguments, **login)
        assert code == 0, out + err

    def wait_for_refunds(orders):
        eventually(lambda: all(map(site.shop.refunds, orders)), DEADLINE_S)

    site.turn_signing_on()
    tokens = {"AMENDS_CONSOLE__TOKENS_FILE": str(site.directory / "tokens.json")}
    operator, approver = token("olga", "operator"), token("cfo", "approver")
    env = site.env | tokens | {KEY_FILE: str(site.directory / "first.pem")}
    with (
        site.processor(),
        component(["compensator", tools.__name__], site.env, site.directory / "compensator.log"),
        running_console(env, site.directory) as url,
        waiting_agent(site) as (agent, request),
    ):
        single, *others = site.stuck_refunds(3)
        site.url = url
        site.shop.recover()
        succeed("incidents", "retry", site.open_incidents(single)[0].incident_id, login=operator)
        wait_for_refunds([single])
        succeed("pause", "--lane", LANE, login=operator)
        succeed("incidents", "retry", "--all", "--wait", "0s", login=operator)
        eventually(lambda: {each.kind for each in site.open_incidents()} == {"approval", "paused"}, DEADLINE_S)
        assert not any(map(site.shop.refunds, others))
        succeed("resume", "--lane", LANE, login=operator)
        wait_for_refunds(others)
        assert not site.reports()

        approve = "approvals", "approve", request.short_id, "--by", "cfo"
        assert site.decide(*approve, api=True)[0] != 0
        assert site.decide(*approve, **operator)[0] != 0
        with site.another_console(**{TRUST_FILE: ""}) as own_url:  # the agent's own console has no login and no key
            assert site.decide(*approve, api=True, AMENDS_CONSOLE__URL=own_url)[0] == 0
        site.wait_for_ignored(1)
        assert site.shop.wires("wire-1") == 0
        succeed(*approve, login=approver)
        assert agent.wait(DEADLINE_S) == 0
        audit = site.cli("audit", **operator)[1]
    assert [site.shop.wires("wire-1"), *map(site.shop.refunds, [single, *others])] == [1, 1, 1, 1]
    assert all(text in audit for text in ("token:olga", "token:cfo", "it is not signed"))


def test_an_agent_does_not_rely_on_a_processor_without_keys(site):
    with site.processor():
        site.turn_signing_on()
        with waiting_agent(site) as (agent, request):
            assert site.decide("approvals", "approve", request.short_id, "--by", "cfo", **{TRUST_FILE: ""})[0] == 0
            errors = agent.communicate(timeout=DEADLINE_S)[1]
    assert "ignored the decision `approve`" in errors
    assert re.search("NotApproved.*no valid signed approval", errors)
    assert site.shop.wires("wire-1") == 0


@pytest.mark.exhaustive
def test_decisions_keep_their_meaning_through_rotation_and_a_rebuild(site):
    def undo(order, **options):
        assert site.decide("workflows", "undo", order, **options)[0] == 0

    def wait_for_refund(order):
        eventually(lambda: site.shop.refunds(order), DEADLINE_S)

    with site.processor():
        unsigned, by_old, by_revoked, by_new, forged, last = (site.order() for _ in range(6))
        undo(unsigned)
    site.turn_signing_on()
    stale = site.directory / "stale.json"
    stale.write_text((site.directory / "trust.json").read_text())
    with component(["compensator", tools.__name__], site.env, site.directory / "compensator.log"):
        with site.processor():
            undo(by_old, key="first.pem")
            undo(forged, **{TRUST_FILE: ""})
            site.wait_for_ignored(1)
            site.keys("rotate", "--key-file", str(site.directory / "second.pem"))
            assert "is revoked" in site.decide("workflows", "undo", by_revoked, key="first.pem")[2]
            undo(by_revoked, key="first.pem", **{TRUST_FILE: str(stale)})
            undo(by_new, key="second.pem")
            site.wait_for_ignored(2)
            for order in (unsigned, by_old, by_new):
                wait_for_refund(order)
        with site.processor("--refold"):
            site.wait_for_ignored(2)
            undo(last, key="second.pem")
            wait_for_refund(last)
    refunds = [site.shop.refunds(order) for order in (unsigned, by_old, by_new, by_revoked, forged)]
    assert refunds == [1, 1, 1, 0, 0]


def test_a_restricted_compensator_sends_only_the_requests_of_its_file(site):
    def contracts(path):
        http = {"method": "POST", "url": "{base}/" + path, "json": {"order": "{input.order}", "key": ""}}
        undo = {"http": http, "credentials": "shop", "lane": LANE, "idempotency": "neither"}
        file = site.directory / f"{path}.json"
        file.write_text(json.dumps({"tools": {"payments.charge": {"undo": undo}}}))
        return file

    def fail_order(path):
        producer = load_settings(ProducerSettings, "producer", site.env, overlay_file=contracts(path))
        with contextlib.closing(kafka_runtime(site.settings, producer)) as site.runtime:
            return site.order(fail=True)

    env = site.env | {
        "AMENDS_COMPENSATOR__ALLOWED_REQUESTS": str(contracts("refund")),
        "AMENDS_COMPENSATOR__CONNECTIONS__SHOP__URL": f"http://127.0.0.1:{site.shop.port}",
    }
    with site.processor(), component(["compensator", "--lane", LANE], env, site.directory / "compensator.log"):
        honest, forged = fail_order("refund"), fail_order("wire")
        eventually(lambda: site.shop.refunds(honest), DEADLINE_S)
        site.wait_for_incidents([forged])
        assert "AMENDS_COMPENSATOR__ALLOWED_REQUESTS" in site.open_incidents(forged)[0].detail
    assert site.shop.wires(forged) == 0


def test_the_check_says_whether_signing_is_on_and_consistent(site, monkeypatch):
    monkeypatch.delenv(TRUST_FILE, raising=False)
    assert not check_signing(site.settings).enabled
    site.turn_signing_on()
    path = site.directory / "trust.json"
    monkeypatch.setenv(TRUST_FILE, str(path))
    assert (check_signing(site.settings).enabled, check_signing(site.settings).problems) == (True, ())
    trust = json.loads(path.read_text())
    trust["keys"][0]["valid_from"]["offsets"] = [5, 5]  # as if the ledger had been longer before
    path.write_text(json.dumps(trust))
    assert "recreated" in check_signing(site.settings).problems[0]
    path.unlink()
    assert "cannot be read" in check_signing(site.settings).problems[0]


def test_the_key_commands_never_overwrite_a_file(site):
    site.turn_signing_on()
    key, other = site.directory / "first.pem", str(site.directory / "ann.pem")
    before = key.read_text(), site.keys("show")
    assert site.cli("keys", "init", "--key-file", other)[0] == 2
    assert site.cli("keys", "rotate", "--key-file", str(key))[0] == 2
    assert site.cli("keys", "revoke", "unknown")[0] == 3
    assert (key.read_text(), site.keys("show")) == before
    assert stat.S_IMODE(key.stat().st_mode) == 0o600
    first, personal = site.keys("add", "--key-file", other, "--operator", "ann")["keys"]
    assert site.cli("keys", "rotate", "--key-file", other + "2")[0] == 2  # which one?
    site.keys("revoke", first["key_id"])
    assert site.cli("keys", "show", **{KEY_FILE: other})[0] == 0
    code, out, err = site.cli("keys", "show", **{KEY_FILE: str(key)})
    assert (code, personal["key_id"] in out, "is revoked" in err) == (4, True, True)


@pytest.mark.parametrize(
    ("command", "change", "message"),
    [
        (["processor"], {"cluster_id": "elsewhere"}, "belongs to the Kafka cluster"),
        (["processor"], None, "cannot be read"),
        (["compensator", tools.__name__], None, "cannot be read"),
    ],
)
def test_a_component_does_not_start_with_a_wrong_trust_file(site, command, change, message):
    site.turn_signing_on()
    path = site.directory / "trust.json"
    trust = json.loads(path.read_text())
    path.unlink()
    if change is not None:
        path.write_text(json.dumps(trust | change))
    ended = subprocess.run(
        [AMENDS, *command], cwd=ROOT, env=site.env, capture_output=True, text=True, timeout=DEADLINE_S, check=False
    )
    assert (ended.returncode, message in ended.stderr) == (2, True), ended.stderr


@pytest.mark.exhaustive
def test_doctor_and_the_audit_trail_report_what_the_processors_really_verify(site):
    trust, copy = site.directory / "trust.json", site.directory / "copy.json"

    def is_paused():
        return any(incident.kind == "paused" for incident in site.open_incidents())

    def await_signing(status, text, **variables):
        def is_reported():
            found = doctor(site, "--no-canary", **variables)[1]["signing"]
            assert found["status"] in (status, "warning"), found  # a warning means that no processor has answered
            return found["status"] == status and text in found["detail"]

        eventually(lambda: is_reported() or time.sleep(0.5), DEADLINE_S)

    def outcomes(**variables):
        return {row["action"]: row["outcome"] for row in json.loads(site.cli("audit", "--json", **variables)[1])}

    with site.processor():
        site.order()
        code, _, err = site.cli("keys", "init", "--trust-file", str(trust), "--key-file", str(site.directory / "a.pem"))
        assert (code, "run `amends keys show` to confirm" in err) == (0, True)
        await_signing("failed", "verify nothing", **{TRUST_FILE: str(trust)})
        eventually(lambda: site.cli("keys", "show", "--trust-file", str(trust))[0] == 4, DEADLINE_S)
        assert site.decide("pause", "--lane", LANE)[0] == 0
        eventually(is_paused, DEADLINE_S)
        assert outcomes(**{TRUST_FILE: str(trust)}) == {"pause": "applied"}

    site.env[TRUST_FILE] = str(shutil.copy(trust, copy))
    with site.processor():
        await_signing("ok", "every processor verifies")
        await_signing("warning", "require signatures", **{TRUST_FILE: ""})
        site.decide("pause", "--tool", "payments.charge", **{TRUST_FILE: ""})
        eventually(lambda: len(site.reports()) == site.settings.partitions, DEADLINE_S)
        rows = json.loads(site.cli("audit", "--json", **{TRUST_FILE: ""})[1])
        assert [row["outcome"] for row in rows] == ["rejected", "applied"]

        site.keys("rotate", "--key-file", str(site.directory / "b.pem"))
        await_signing("failed", "another version of the trust file", **{TRUST_FILE: str(trust)})
        shutil.copy(trust, copy)
        eventually(lambda: "Every processor" in site.cli("keys", "show", "--trust-file", str(trust))[1], DEADLINE_S)
