"""Writes to AWS that no contract describes follow `unclassified`, with any client. Reads and credentials pass."""

import io
import json
import time
from contextlib import closing, nullcontext

import botocore.session
import httpx
import minio
import pytest
import requests
import urllib3
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from tests.support.aws_checks import incident_kinds, read_object, steps

from amends.integrations import intercept
from amends.integrations.outgoing.boto import housekeeping
from amends.integrations.outgoing.boto.signed_requests import find_service, is_write
from amends.integrations.outgoing.routing import parse_target
from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import contract
from amends.tools.errors import OutsideWorkflow, Rejected

POLICIES = pytest.mark.parametrize(("policy", "incidents"), [("record", 1), ("allow", 0), ("block", 0)])


@pytest.fixture
def sqs(moto, session):
    with closing(session.client("sqs")) as client:
        yield client


def expecting(policy):
    return pytest.raises(Rejected) if policy == "block" else nullcontext()


@POLICIES
def test_a_write_to_a_service_without_contracts_follows_the_policy(sqs, bucket, policy, incidents):
    queue = sqs.create_queue(QueueName=bucket)["QueueUrl"]
    with Sandbox() as sandbox, intercept("aws", unclassified=policy), sandbox.failing_workflow(), expecting(policy):
        sqs.send_message(QueueUrl=queue, MessageBody="hello")
    assert incident_kinds(sandbox) == ["unclassified"] * incidents
    assert ("Messages" in sqs.receive_message(QueueUrl=queue)) == (policy != "block")


@pytest.mark.parametrize("policy", ["record", "block"])
def test_such_a_write_outside_a_workflow_is_sent_only_if_it_is_declared(sqs, bucket, policy):
    queue = sqs.create_queue(QueueName=bucket)["QueueUrl"]
    with intercept("aws", unclassified=policy), pytest.raises(OutsideWorkflow, match='effect="none"'):
        sqs.tag_queue(QueueUrl=queue, Tags={"undeclared": "yes"})
    with intercept(["aws", contract("aws.sqs.tag_queue", effect="none")], unclassified=policy):
        sqs.tag_queue(QueueUrl=queue, Tags={"declared": "yes"})
    assert sqs.list_queue_tags(QueueUrl=queue)["Tags"] == {"declared": "yes"}


def test_a_worker_queues_a_retry_outside_its_workflow(sqs, bucket):
    with intercept("aws", unclassified="block"):
        queue = sqs.create_queue(QueueName=bucket)["QueueUrl"]
        sqs.send_message(QueueUrl=queue, MessageBody="a retry")
    assert [each["Body"] for each in sqs.receive_message(QueueUrl=queue)["Messages"]] == ["a retry"]


@pytest.mark.parametrize("name", ["aws.s3.put_object", "aws.sqs.send_message", "aws.sqs.send_*"])
def test_a_worker_polls_and_acknowledges_outside_a_workflow(sqs, bucket, name, caplog):
    queue = {"QueueUrl": sqs.create_queue(QueueName=bucket)["QueueUrl"]}
    sqs.send_message(**queue, MessageBody="a job")
    with Sandbox() as sandbox, intercept(contract(name, effect="irreversible"), unclassified="block"):
        [message] = sqs.receive_message(**queue)["Messages"]
        sqs.change_message_visibility(**queue, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=0)
        sqs.delete_message(**queue, ReceiptHandle=message["ReceiptHandle"])
        assert "Messages" not in sqs.receive_message(**queue)
    assert (sandbox.events(), "outside a workflow" in caplog.text) == ([], False)


@pytest.mark.parametrize("name", ["aws.sqs.delete_message", "aws.sqs.delete_*"])
def test_an_acknowledgement_is_a_write_in_a_workflow_or_under_a_contract(sqs, bucket, name):
    message = {"QueueUrl": sqs.create_queue(QueueName=bucket)["QueueUrl"], "ReceiptHandle": "a"}
    with Sandbox(), intercept("aws", unclassified="block"), workflow("w"), pytest.raises(Rejected):
        sqs.delete_message(**message)
    with intercept(contract(name, effect="irreversible")), pytest.raises(OutsideWorkflow):
        sqs.delete_message(**message)


def test_telemetry_and_credentials_pass_outside_a_workflow(moto, session, bucket):
    stream = {"logGroupName": bucket, "logStreamName": "worker"}
    with (
        closing(session.client("logs")) as logs,
        closing(session.client("cloudwatch")) as metrics,
        closing(session.client("sts")) as sts,
        intercept("aws", unclassified="block"),
    ):
        sts.assume_role(RoleArn="arn:aws:iam::123456789012:role/agent", RoleSessionName="test")
        logs.create_log_group(logGroupName=bucket)
        logs.create_log_stream(**stream)
        logs.put_log_events(**stream, logEvents=[{"timestamp": int(time.time() * 1000), "message": "idle"}])
        metrics.put_metric_data(Namespace=bucket, MetricData=[{"MetricName": "jobs", "Value": 0}])
        assert len(logs.get_log_events(**stream)["events"]) == 1


def test_housekeeping_names_operations_that_exist():
    models = botocore.session.get_session()
    for signing_name, operations in housekeeping._OPERATIONS.items():
        service = {"states": "stepfunctions", "monitoring": "cloudwatch"}.get(signing_name, signing_name)
        model = models.get_service_model(service)
        assert model.signing_name == signing_name
        assert {each for each in operations if not each.startswith("/")} <= set(model.operation_names)


def test_aws_is_left_alone_if_no_contract_is_for_aws(sqs, bucket):
    with Sandbox() as sandbox, intercept("slack", unclassified="block"), workflow("w"):
        sqs.create_queue(QueueName=bucket)
    assert steps(sandbox) == []


def test_reads_computations_credentials_and_declared_reads_pass(session, sqs, bucket):
    queue = sqs.create_queue(QueueName=bucket)["QueueUrl"]
    harmless = contract("aws.sqs.purge_queue", effect="read_only")
    with closing(session.client("kms")) as kms, closing(session.client("sts")) as sts:
        key = kms.create_key()["KeyMetadata"]["KeyId"]
        with Sandbox() as sandbox, intercept(["aws", harmless], unclassified="block"), workflow("w"):
            sqs.list_queues()
            sqs.receive_message(QueueUrl=queue)
            sqs.purge_queue(QueueUrl=queue)
            kms.decrypt(CiphertextBlob=kms.generate_data_key(KeyId=key, KeySpec="AES_256")["CiphertextBlob"])
            sts.assume_role(RoleArn="arn:aws:iam::123456789012:role/agent", RoleSessionName="test")
    assert steps(sandbox) == []


def put_with_minio(moto, s3, bucket):
    with urllib3.PoolManager() as http:
        keys = {"access_key": "testing", "secret_key": "not-a-real-secret-key"}
        client = minio.Minio(moto.url.removeprefix("http://"), secure=False, http_client=http, **keys)
        assert list(client.list_objects(bucket)) == []
        client.put_object(bucket, "k", io.BytesIO(b'{"salary": 4711}'), 16)


def put_to_presigned_url(moto, s3, bucket):
    url = s3.generate_presigned_url("put_object", {"Bucket": bucket, "Key": "k"})
    requests.put(url, b'{"salary": 4711}', timeout=30).raise_for_status()


def put_signed_by_httpx_auth(moto, s3, bucket):
    def sign(request):
        signed = AWSRequest(request.method, str(request.url), data=request.content)
        SigV4Auth(Credentials("testing", "not-a-real-secret-key"), "s3", "us-east-1").add_auth(signed)
        request.headers.update(dict(signed.headers))
        return request

    httpx.put(f"{moto.url}/{bucket}/k", content=b'{"salary": 4711}', auth=sign, verify=False).raise_for_status()


@POLICIES
@pytest.mark.parametrize("put", [put_with_minio, put_to_presigned_url, put_signed_by_httpx_auth])
def test_a_signed_request_of_another_client_follows_the_policy(moto, s3, bucket, put, policy, incidents):
    with Sandbox() as sandbox, intercept("aws", unclassified=policy), sandbox.failing_workflow(), expecting(policy):
        put(moto, s3, bucket)
    assert incident_kinds(sandbox) == ["unclassified"] * incidents
    assert read_object(s3, bucket, "k") == (None if policy == "block" else b'{"salary": 4711}')
    assert not any(word in repr(sandbox.events()) for word in ("salary", "Signature"))


def test_a_call_of_boto3_is_recorded_once(s3, bucket):
    with Sandbox() as sandbox, intercept("aws", unclassified="block"), sandbox.failing_workflow():
        s3.put_object(Bucket=bucket, Key="k")
    assert (steps(sandbox), read_object(s3, bucket, "k")) == (["put_object SUCCEEDED"], None)


def signed(service, **headers):
    scope = f"AWS4-HMAC-SHA256 Credential=key/20260101/us-east-1/{service}/aws4_request, Signature=0"
    return {"authorization": scope, **{name.replace("_", "-"): value for name, value in headers.items()}}


FORM = "application/x-www-form-urlencoded"


@pytest.mark.parametrize(
    ("request_line", "headers", "body", "writes"),
    [
        ("DELETE /bucket/k", signed("s3"), None, True),
        ("POST /bucket?delete", signed("s3"), None, True),
        ("POST /bucket/k?select&select-type=2", signed("s3"), None, False),
        ("PUT /bucket/k", signed("s3", content_type=FORM), b"Action=GetRich", True),
        ("PUT /k?X-Amz-Credential=key%2F20260101%2Fauto%2Fs3%2Faws4_request", {}, None, True),
        ("POST /", signed("dynamodb", x_amz_target="DynamoDB_20120810.PutItem"), b"{}", True),
        ("POST /", signed("dynamodb", x_amz_target="DynamoDB_20120810.Query"), b"{}", False),
        ("GET /?Action=Publish", signed("sns"), None, True),
        ("POST /", signed("sns", content_type=FORM), b"Version=1&Action=ListTopics", False),
        ("POST /", signed("sts", content_type=FORM), b"Action=AssumeRole", False),
        ("POST /model/some-model/invoke", signed("bedrock"), b"{}", False),
        ("POST /orders/_search", signed("es"), b"{}", False),
        ("POST /orders/_doc", signed("es"), b"{}", True),
        ("POST /orders", {"authorization": "Bearer token"}, json.dumps({}).encode(), False),
    ],
)
def test_a_signed_request_is_classified_by_its_operation(request_line, headers, body, writes):
    method, path = request_line.split()
    target = parse_target(f"https://storage.test{path}")
    service = find_service(target, headers)
    assert (service is not None and is_write(service, method, target, headers, body)) == writes
