"""What a program sends for itself outside a workflow arrives as it does without amends, with every client."""

import pytest
import sentry_sdk
from tests.support.order_service import order_contracts

from amends.tools import contract
from amends.tools.errors import OutsideWorkflow

pytestmark = pytest.mark.usefixtures("no_public_certificates")


def signed(service, operation=None):
    scope = f"AWS4-HMAC-SHA256 Credential=key/20260101/us-east-1/{service}/aws4_request, Signature=0"
    return {"Authorization": scope} | ({"X-Amz-Target": f"Amazon.{operation}"} if operation else {})


@pytest.mark.parametrize("policy", ["record", "block"])
@pytest.mark.parametrize("is_host_named", [False, True])
def test_a_worker_acknowledges_messages_and_sends_telemetry_but_makes_no_other_write(each, policy, is_host_named):
    receive = contract("aws.sqs.receive_message", effect="none")
    if is_host_named:
        each.intercept(unclassified=policy)
    else:
        each.intercept(receive, hosts={}, unclassified=policy)
    for operation in ("ReceiveMessage", "ChangeMessageVisibility", "DeleteMessage"):
        each.send(path="/queue", headers=signed("sqs", operation))
    each.send(path="/v1/traces", headers=signed("xray"))
    for service, operation in [("sns", "Publish"), ("sqs", "PurgeQueue"), ("chime", "DeleteMessage")]:
        with pytest.raises(OutsideWorkflow):
            each.send(path="/queue", headers=signed(service, operation))
    assert ([request.path for request in each.service.seen], each.steps()) == (["/queue"] * 3 + ["/v1/traces"], [])


def test_health_checks_token_refreshes_and_declared_polls_pass(each, caplog):
    poll = contract("jobs.poll", effect="read_only", request={"method": "POST", "url": f"{each.service.url}/jobs/ack"})
    each.intercept(poll, hosts={}, unclassified="block")
    each.send("GET", "/health")
    each.send(path="/token", body={"grant_type": "refresh_token"})
    each.send(path="/jobs/ack")
    assert [request.path for request in each.service.seen] == ["/health", "/token", "/jobs/ack"]
    assert "outside a workflow" not in caplog.text


def test_a_write_to_a_host_that_no_contract_names_passes(each):
    each.intercept(order_contracts(), hosts={}, unclassified="block")
    assert each.send().status == 201


def test_sentry_reports_to_a_host_that_a_contract_names(rig):
    dsn = rig.service.url.replace("://", "://key@") + "/1"
    with sentry_sdk.Client(dsn, default_integrations=False, send_client_reports=False) as client:
        client.capture_event({"message": "the worker has started"})
        client.flush(timeout=30)
    assert [request.path for request in rig.service.seen] == ["/api/1/envelope/"]
