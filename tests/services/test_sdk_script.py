"""`examples/sdk_script`: four added lines protect a script, also when it is killed. On Kafka."""

import difflib
import subprocess
import sys
import threading
from types import SimpleNamespace

import httpx
import pytest
from tests.architecture.source_roots import ROOT
from tests.services.catalog.servers import Front, forwarding_to
from tests.support.kafka_helpers import eventually, settings_of
from tests.support.localstripe_server import localstripe_server
from tests.support.moto_server import aws_environment, running_moto

from amends.kafka.admin.topics import check_topics, create_topics
from amends.local.supervision.components import ManagedProcesses, environment

EXAMPLE = ROOT / "examples" / "sdk_script"
DEADLINE_S = 180


def test_the_protected_script_only_adds_four_lines_which_the_guide_shows():
    plain, protected = ((EXAMPLE / name).read_text().splitlines() for name in ("plain.py", "protected.py"))
    changes = [line for line in difflib.ndiff(plain, protected) if line[0] in "+-"]
    assert len(changes) <= 4
    assert all(line.startswith("+") for line in changes)
    guide = (ROOT / "docs" / "guide" / "outgoing-calls.md").read_text()
    assert all(f"+{line[2:]}\n" in guide for line in changes)


@pytest.fixture
def world(kafka, topic_prefix, tmp_path):
    cluster = settings_of(kafka, topic_prefix, partitions=1).model_copy(update={"lanes": ("stripe", "aws")})
    create_topics(cluster)
    eventually(lambda: not check_topics(cluster))
    with (
        localstripe_server() as port,
        Front(forwarding_to(port)) as front,
        running_moto() as moto,
        httpx.Client() as client,
    ):
        variables = {
            **environment(cluster, ""),
            **aws_environment(moto.url),
            "STRIPE_URL": front.url,
            "STRIPE_KEY": "sk_test_1",
            "AMENDS_COMPENSATOR__CONNECTIONS__STRIPE__URL": front.url,
            "AMENDS_COMPENSATOR__CONNECTIONS__STRIPE__TOKEN": "sk_test_1",
            "AMENDS_PROCESSOR__APPLICATION_ID": topic_prefix,
            "AMENDS_PRODUCER__STANDING_WITHIN_MS": "2m",
        }
        parts = ManagedProcesses(variables, tmp_path)
        try:
            parts.amends("processor", "processor")
            parts.amends("compensator", "compensator", "stripe", "aws", "--processes", "1")
            yield SimpleNamespace(front=front, moto=moto, client=client, variables=variables, parts=parts)
        finally:
            parts.stop()


@pytest.mark.kafka
@pytest.mark.exhaustive
def test_a_failed_or_killed_script_is_undone_only_if_it_is_protected(world, tmp_path):
    def start(script, *arguments, **variables):
        command = [sys.executable, EXAMPLE / script, *arguments]
        return subprocess.Popen(
            command, env=world.variables | variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )

    def run(*arguments):
        return start(*arguments).communicate(timeout=DEADLINE_S)[0].strip()

    def look(order):
        """Return how much of each charge is refunded, and whether there is a receipt."""
        url = f"{world.front.url}/v1/charges?customer={customer}"
        charges = world.client.get(url, auth=("sk_test_1", "")).json()["data"]
        receipts = world.client.get(f"{world.moto.url}/receipts").text
        return [each["amount_refunded"] for each in charges if each["description"] == order], f"{order}.txt" in receipts

    def await_undone(order):
        eventually(
            lambda: look(order) == ([1250], False) or world.parts.dead(world.parts.running), DEADLINE_S, interval_s=0.5
        )
        assert look(order) == ([1250], False), [part.log_tail() for part in world.parts.running]

    customer = run("prepare.py")
    assert "NoSuchBucket" in run("plain.py", "plain", customer)
    assert "NoSuchBucket" in run("protected.py", "failed", customer)
    await_undone("failed")

    # Stripe has made the charge, and the script dies before it gets the response.
    forward, charged, killed = world.front.answer, threading.Event(), threading.Event()

    def answer_too_late(request):
        response = forward(request)
        if request.method == "POST" and not charged.is_set():
            charged.set()
            killed.wait(DEADLINE_S)
        return response

    world.front.answer = answer_too_late
    overrides = tmp_path / "short.json"
    overrides.write_text('{"tools": {"stripe.charges.create": {"lease": "10s", "settles_in": "5s"}}}')
    short = {"AMENDS_PRODUCER__LEASE_MS": "10s", "AMENDS_PRODUCER__OVERLAY_FILE": str(overrides)}
    with start("protected.py", "killed", customer, **short) as script:
        try:
            assert charged.wait(DEADLINE_S)
        finally:
            script.kill()
            killed.set()
    await_undone("killed")
    assert look("plain") == ([0], True)
