"""Kills, freezes and lost messages between real Node clients and real gateways, judged by the hotel's own records.

The scenarios spend their time waiting for leases, so the selected ones run side by side, and each test reports one.
Those that must succeed keep the default lease of 30 seconds, which a busy machine does not use up.
"""

from __future__ import annotations

import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import pytest
from tests.gateway.rig import Installation, open_scene
from tests.support.kafka_helpers import DEADLINE_S, eventually, with_topics

from amends.schemas.commands import Phase
from amends.schemas.facts import StepEvent, StepStatus, Timeout, TimeoutKind, WorkflowEvent, WorkflowStatus

pytestmark = [pytest.mark.kafka, pytest.mark.redis, pytest.mark.sampled]

SHORT_S = 12
SHORT = {"lease": f"{SHORT_S}s", "call_lease": f"{SHORT_S}s"}
BOOKED, UNDONE = ["book"], ["book", "cancel"]
SCENARIOS = {}


def scenario(*variants):
    """Register a scenario, once for each of its variants if it has any."""

    def register(function):
        named = {f"{function.__name__}-{each}": partial(function, variant=each) for each in variants}
        SCENARIOS.update(named or {function.__name__: function})
        return function

    return register


def is_opened(exchange):
    return exchange.operation == "open" and exchange.status == 200


def is_report(exchange):
    return "outcome" in exchange.request and exchange.status == 200


def is_permit(exchange):
    return exchange.reply.get("do") == "run"


def is_verdict(exchange):
    return exchange.operation == "end" and exchange.status == 200


def has_unknown_outcome(events):
    return any(isinstance(each, StepEvent) and each.status is StepStatus.UNKNOWN for each in events)


# --- the client fails -------------------------------------------------------------------------------------------------


@scenario()
def a_client_killed_in_a_call_is_probed_and_undone(scene):
    client = scene.open_task(**SHORT)
    client.call("ada")
    client.begin("bob", hold="after")
    client.begin("cy", hold="before")
    client.process.kill()
    scene.expect(client, Phase.COMPENSATED, ada=UNDONE, bob=UNDONE)
    assert scene.was_probed("cy")


@scenario()
def a_killed_call_without_a_probe_is_left_to_an_operator(scene):
    client = scene.open_task(**SHORT)
    client.begin("bob", tool="book_unprobed", hold="after")
    client.process.kill()
    assert eventually(lambda: scene.incidents(client), interval_s=1)[0].tool_name.endswith("book_unprobed")
    scene.expect(client, Phase.TURNED, bob=BOOKED)


@scenario()
def the_heartbeats_of_a_dead_client_stop_after_half_a_lease(scene):
    client = scene.open_task(**SHORT)
    client.call("ada")
    client.process.kill()
    scene.expect(client, Phase.COMPENSATED, ada=UNDONE)
    events = scene.events(client)
    timeout = next(each for each in events if isinstance(each, Timeout))
    beats = [each for each in events if isinstance(each, WorkflowEvent) and each.status is WorkflowStatus.HEARTBEAT]
    assert all(beat.lease_ms in (None, SHORT_S * 1000) for beat in beats)
    assert timeout.kind is TimeoutKind.HEARTBEAT
    # The gateway heard the client before it answered, and stamps a heartbeat before it decides to send it. So load
    # cannot break this bound, and the rollback is due one lease after it.
    last_answer_s = max(each.answered_at_s for each in client.proxy.answered)
    assert all(beat.timestamp_ms / 1000 <= last_answer_s + SHORT_S / 2 for beat in beats)


@scenario()
def a_client_frozen_for_over_half_a_lease_succeeds(scene):
    client = scene.open_task()
    client.begin("ada", hold="after")
    client.process.send_signal(signal.SIGSTOP)
    time.sleep(16)  # the gateway's heartbeats stop, and must start again
    client.process.send_signal(signal.SIGCONT)
    assert "value" in client.release("ada")
    client.call("bob")
    assert client.end() == "succeeded"
    scene.expect(client, Phase.SUCCEEDED, ada=BOOKED, bob=BOOKED)


@scenario()
def a_client_that_acts_after_the_rollback_is_undone(scene):
    client = scene.open_task(**SHORT)
    client.call("ada")
    client.begin("bob", hold="before")
    client.process.send_signal(signal.SIGSTOP)
    scene.expect(client, Phase.COMPENSATED, ada=UNDONE)
    client.process.send_signal(signal.SIGCONT)
    assert "error" in client.release("bob")
    assert "error" in client.call("cy")
    assert client.end() == "rolled_back"
    scene.expect(client, Phase.COMPENSATED, ada=UNDONE, bob=UNDONE)


@scenario("book", "book_unprobed")
def a_client_that_reports_after_the_rollback_is_undone_once(scene, variant):
    client = scene.open_task(**SHORT)
    client.begin("bob", tool=variant, hold="after")
    client.process.send_signal(signal.SIGSTOP)
    if variant == "book":
        scene.expect(client, Phase.COMPENSATED, bob=UNDONE)
    else:
        eventually(lambda: scene.incidents(client), interval_s=1)
    client.process.send_signal(signal.SIGCONT)
    assert "error" in client.release("bob")
    assert client.end() == "rolled_back"
    scene.expect(client, Phase.COMPENSATED, bob=UNDONE)


# --- the gateway fails ------------------------------------------------------------------------------------------------


@scenario()
def a_gateway_killed_in_parallel_calls_is_replaced(scene):
    client = scene.open_task(gateway := scene.start_gateway())
    undone = scene.open_task(gateway)
    client.begin("ada", hold="after")
    client.begin("bob", hold="before", tool="book_unprobed")
    client.begin("cy", hold="after")
    undone.begin("dan", hold="after", tool="book_unprobed")
    scene.fail_over(gateway)
    client.order("release", label="ada")  # two outcomes reach the new gateway before it has the task, and one after
    assert "value" in client.release("bob")
    assert "value" in client.wait_for("answered ada")
    assert "value" in client.release("cy")
    assert "value" in undone.release("dan")
    assert (client.end(), undone.end("fail")) == ("succeeded", "rolled_back")
    assert client.events["ended"]["notice"] == ""
    scene.expect(undone, Phase.COMPENSATED, ada=BOOKED, bob=BOOKED, cy=BOOKED, dan=UNDONE)


@scenario()
def a_gateway_restarted_in_a_call_continues_the_task(scene):
    client = scene.open_task(gateway := scene.start_gateway(), lease="2m", call_lease="2m")  # a start may have to queue
    client.begin("ada", hold="after")
    gateway.process.kill()
    client.order("release", label="ada")
    scene.start_gateway(gateway.port)
    assert "value" in client.wait_for("answered ada")
    client.call("bob")
    assert client.end() == "succeeded"
    scene.expect(client, Phase.SUCCEEDED, ada=BOOKED, bob=BOOKED)


@scenario()
def a_gateway_killed_between_calls_forgets_no_result_and_no_failure(scene):
    gateway = scene.start_gateway()
    repeating, failing = scene.open_task(gateway), scene.open_task(gateway)
    first = repeating.call("ada")["value"]
    failing.call("bob")
    assert "No room" in failing.call("cy", fault="refuses")["error"]
    scene.fail_over(gateway)
    failing.order("finish")
    assert repeating.call("ada", label="again")["value"] == first
    assert (repeating.end(), failing.wait_for("ended")["outcome"]) == ("succeeded", "rolled_back")
    scene.expect(failing, Phase.COMPENSATED, ada=BOOKED, bob=UNDONE)


@scenario()
def a_call_whose_permit_died_with_its_gateway_runs_once(scene):
    client = scene.open_task(gateway := scene.start_gateway())
    permit = client.proxy.trap_reply(is_permit)
    client.begin("ada", tool="book_unprobed")
    permit.wait()
    scene.fail_over(gateway)
    permit.lose()
    assert "value" in client.wait_for("answered ada")
    assert client.end() == "succeeded"
    scene.expect(client, Phase.SUCCEEDED, ada=BOOKED)
    assert (scene.incidents(client), client.events["ended"]["notice"]) == ([], "")


@scenario()
def any_other_reply_that_died_with_its_gateway_is_given_by_the_next(scene):
    paused = scene.open_task(gateway := scene.start_gateway())
    assert paused.end("pause") == "paused"
    opening, reporting = scene.prepare_client(gateway), scene.prepare_client(gateway)
    resuming = scene.prepare_client(gateway, resume=paused.events["ended"]["state"])
    traps = [client.proxy.trap_reply(is_opened) for client in (opening, resuming)]
    traps.append(reporting.proxy.trap_reply(is_report))
    clients = {"ada": opening, "bob": resuming, "cy": reporting}
    for guest, client in clients.items():
        client.start().begin(guest, tool="book_unprobed")
    for trap in traps:
        trap.wait()
    scene.fail_over(gateway)
    for trap in traps:
        trap.lose()
    for guest, client in clients.items():
        assert "value" in client.wait_for(f"answered {guest}")
        assert client.end() == "succeeded"
    scene.expect(paused, Phase.SUCCEEDED, ada=BOOKED, bob=BOOKED, cy=BOOKED)


@scenario()
def a_tool_that_failed_while_its_gateway_was_killed_fails_the_task(scene):
    gateway = scene.start_gateway()
    faults = {"ada": "throws", "bob": "returns an error", "cy": "refuses"}
    clients = {guest: scene.open_task(gateway, call_lease="20s") for guest in faults}
    for guest, client in clients.items():
        client.begin(guest, fault=faults[guest], hold="before")
    scene.fail_over(gateway)
    for guest, client in clients.items():
        client.order("release", label=guest)
        client.order("finish")
    for client in clients.values():
        assert client.wait_for("ended")["outcome"] == "rolled_back"
        scene.expect(client, Phase.COMPENSATED, ada=UNDONE, bob=UNDONE)


@scenario("request", "reply")
def a_gateway_killed_before_it_answers_the_end_leaves_the_real_outcome(scene, variant):
    gateway = scene.start_gateway()
    clients, traps = {how: scene.open_task(gateway) for how in ("finish", "fail", "pause")}, []
    for how, client in clients.items():
        client.call(how)
        if variant == "request":
            traps.append(client.proxy.trap_request(lambda exchange: exchange.operation == "end"))
        else:
            traps.append(client.proxy.trap_reply(is_verdict))
    for how, client in clients.items():
        client.order(how)
    for trap in traps:
        trap.wait()
    scene.fail_over(gateway)
    for trap in traps:
        trap.lose()
    ended = {how: client.wait_for("ended") for how, client in clients.items()}
    assert [each["outcome"] for each in ended.values()] == ["succeeded", "rolled_back", "paused"]
    resumed = scene.open_task(resume=ended["pause"]["state"])
    resumed.call("approved")
    assert resumed.end() == "succeeded"
    scene.expect(clients["fail"], Phase.COMPENSATED, finish=BOOKED, fail=UNDONE, pause=BOOKED, approved=BOOKED)


@scenario()
def a_gateway_that_is_down_for_a_lease_costs_its_tasks(scene):
    gateway = scene.start_gateway()
    stranded, reconnected = scene.open_task(gateway, **SHORT), scene.open_task(gateway, **SHORT)
    stranded.call("ada")
    reconnected.call("bob")
    gateway.process.kill()
    assert stranded.end() == "unconfirmed"
    reconnected.wait_for("aborted")
    scene.expect(reconnected, Phase.COMPENSATED, ada=UNDONE, bob=UNDONE)
    reconnected.move_to(scene.spare)
    assert "error" in reconnected.call("cy")
    assert reconnected.end() == "rolled_back"
    assert reconnected.events["ended"]["isUndone"]
    scene.expect(stranded, Phase.COMPENSATED, ada=UNDONE, bob=UNDONE)


@scenario()
def an_outcome_that_could_not_be_reported_for_a_lease_is_sent_later(scene):
    client = scene.open_task(gateway := scene.start_gateway(), **SHORT)
    client.begin("ada", tool="book_unprobed", hold="after")
    gateway.process.kill()
    assert "error" in client.release("ada")
    client.move_to(scene.spare)
    scene.expect(client, Phase.COMPENSATED, ada=UNDONE)


# --- the network fails ------------------------------------------------------------------------------------------------


@scenario()
def a_lost_reply_to_any_request_changes_nothing(scene):
    client = scene.prepare_client()
    traps = [client.proxy.trap_reply(matches) for matches in (is_opened, is_permit, is_report, is_verdict)]
    for trap in traps:
        trap.lose()
    assert "value" in client.start().call("ada")
    assert client.end() == "succeeded"
    for trap in traps:
        trap.wait()
    scene.expect(client, Phase.SUCCEEDED, ada=BOOKED)


@scenario()
def a_late_permit_is_returned_and_the_tool_runs_once(scene):
    client = scene.open_task()
    permit = client.proxy.trap_reply(is_permit)
    client.begin("ada")
    permit.wait()
    time.sleep(7.5)  # a quarter of the lease
    permit.release()
    assert "value" in client.wait_for("answered ada")
    reported = [each.request["outcome"]["status"] for each in client.proxy.answered if "outcome" in each.request]
    assert (reported[0], reported[-1]) == ("not_started", "returned")
    assert client.end() == "succeeded"
    scene.expect(client, Phase.SUCCEEDED, ada=BOOKED)


# --- ordinary events --------------------------------------------------------------------------------------------------


@scenario()
def no_tool_runs_after_an_operators_rollback(scene):
    client = scene.open_task()
    client.call("ada")
    warning = client.proxy.trap_reply(lambda exchange: exchange.reply.get("stop"))  # only the gateway may know of it
    scene.run_command("workflows", "undo", client.workflow_id, "--reason=a test", "--yes")
    warning.wait()
    assert "error" in client.call("bob")
    warning.release()
    assert client.end() == "rolled_back"
    scene.expect(client, Phase.COMPENSATED, ada=UNDONE)


@scenario()
def a_rolling_deploy_loses_no_task(scene):
    gateway = scene.start_gateway()
    busy, idle = scene.open_task(gateway), scene.open_task(gateway)
    busy.begin("ada", hold="after", tool="book_unprobed")
    idle.call("bob")
    gateway.process.child.process.terminate()
    assert gateway.process.child.process.wait(DEADLINE_S) == 0
    for client in (busy, idle):
        client.move_to(scene.spare)
    idle.begin("cy")
    assert "value" in busy.release("ada")
    assert (busy.end(), idle.end()) == ("succeeded", "succeeded")
    scene.expect(busy, Phase.SUCCEEDED, ada=BOOKED, bob=BOOKED, cy=BOOKED)
    assert not has_unknown_outcome(scene.events(busy))


@scenario()
def a_client_moves_to_another_live_gateway(scene):
    gateway = scene.start_gateway()
    busy, idle = scene.open_task(gateway), scene.open_task(gateway)
    busy.begin("ada", hold="after", tool="book_unprobed")
    idle.call("bob")
    for client in (busy, idle):
        client.move_to(scene.spare)
    idle.begin("cy")
    assert "value" in busy.release("ada")
    assert "value" in idle.wait_for("answered cy")
    eventually(lambda: gateway.count_runs() == 0, interval_s=0.5)  # it has dropped both tasks
    busy.call("dan")
    assert (busy.end(), idle.end()) == ("succeeded", "succeeded")
    scene.expect(busy, Phase.SUCCEEDED, ada=BOOKED, bob=BOOKED, cy=BOOKED, dan=BOOKED)
    assert not has_unknown_outcome(scene.events(busy))


@scenario()
def a_client_returns_to_a_live_gateway_that_has_lost_its_task(scene):
    client = scene.open_task(gateway := scene.start_gateway())
    client.call("ada")
    client.move_to(scene.spare)
    client.begin("bob", hold="after")
    client.move_to(gateway)
    assert "value" in client.release("bob")
    assert "value" in client.call("cy")
    assert client.end() == "succeeded"
    scene.expect(client, Phase.SUCCEEDED, ada=BOOKED, bob=BOOKED, cy=BOOKED)


@scenario()
def an_approval_that_is_resumed_on_two_gateways_at_once_runs_once(scene):
    paused = scene.open_task(gateway := scene.start_gateway())
    paused.call("ada")
    assert paused.end("pause") == "paused"
    state = paused.events["ended"]["state"]
    clients = [scene.prepare_client(each, resume=state) for each in (gateway, scene.spare)]
    opens = [client.proxy.trap_request(lambda exchange: exchange.operation == "open") for client in clients]
    for client in clients:
        client.start().begin("bob")
    for trap in opens:
        trap.wait()
    for trap in opens:
        trap.release()
    eventually(lambda: any("ended" in client.events for client in clients))
    assert sorted(client.end() for client in clients) == ["already_running", "succeeded"]
    assert scene.prepare_client(resume=state).start().end() == "rejected"
    scene.expect(paused, Phase.SUCCEEDED, ada=BOOKED, bob=BOOKED)


# --- running them -----------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def runs(request, kafka, redis_url, tmp_path_factory):
    """Start the selected scenarios, and return the future of each."""
    folder = tmp_path_factory.mktemp("failures")
    selected = {item.callspec.params["name"] for item in request.session.items if item.path == request.path}

    def play(name):
        with open_scene(installation, name) as scene:
            SCENARIOS[name](scene)

    with ExitStack() as stack:
        settings = with_topics(kafka, f"gateway{time.time_ns()}", partitions=1)
        installation = Installation(settings, redis_url, folder, stack)
        with open_scene(installation, "warm-up") as scene:  # no lease may run while the components still start
            client = scene.open_task(lease="5m", call_lease="5m")
            client.call("ada")
            client.end("fail")
            scene.expect(client, Phase.COMPENSATED, ada=UNDONE)
        pool = stack.enter_context(ThreadPoolExecutor(12))
        stack.callback(pool.shutdown, cancel_futures=True)
        yield {name: pool.submit(play, name) for name in SCENARIOS if name in selected}


@pytest.mark.parametrize("name", SCENARIOS)
@pytest.mark.sampled
def test_scenario(runs, name):
    runs[name].result()
