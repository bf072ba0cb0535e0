"""Which boto3 calls become steps, what is recorded of them, and where their undos go."""

import base64
import io
import re
from contextlib import nullcontext
from pathlib import Path

import boto3
import botocore.session
import pytest
from boto3.s3.transfer import TransferConfig
from botocore import xform_name
from botocore.client import BaseClient
from botocore.exceptions import ClientError, EndpointConnectionError, ParamValidationError
from tests.support.aws_checks import elsewhere, incident_kinds, open_workflow, read_object, steps
from tests.support.moto_server import LOSE_RESPONSE
from werkzeug.wrappers import Response

from amends.integrations import intercept
from amends.integrations.catalog.aws import CONTRACTS
from amends.integrations.gate import Gate, GateRejected
from amends.local.supervision.child_process import free_port
from amends.producers import ProducerSettings, workflow
from amends.schemas.serialization.codec import encode
from amends.testing import Sandbox
from amends.tools import contract, irreversible
from amends.tools.errors import OutsideWorkflow, Rejected

pytestmark = pytest.mark.filterwarnings("ignore:Could not find AMI")
LAUNCH = {"ImageId": "ami-12345678", "MinCount": 1, "MaxCount": 1}


def s3_error(status, code, **headers):
    return Response(f"<Error><Code>{code}</Code><Message>m</Message></Error>", status, headers)


def test_clients_from_before_and_after_are_intercepted_until_removal(connect, bucket, monkeypatch):
    monkeypatch.setattr(boto3, "DEFAULT_SESSION", None)
    early, original = connect("s3"), BaseClient._make_api_call
    with Sandbox() as sandbox, sandbox.failing_workflow():
        with intercept(contracts=["aws"]):
            early.put_object(Bucket=bucket, Key="early")
            boto3.resource("s3").Object(bucket, "late").put(Body="text")
        early.put_object(Bucket=bucket, Key="removed")
    assert [each["Key"] for each in early.list_objects_v2(Bucket=bucket)["Contents"]] == ["removed"]
    assert BaseClient._make_api_call is original


def test_reads_and_dry_runs_pass_outside_a_workflow(sandbox, connect, bucket):
    connect("s3").list_objects_v2(Bucket=bucket)
    with pytest.raises(ClientError, match="DryRunOperation"):
        connect("ec2").run_instances(**LAUNCH, DryRun=True)
    with pytest.raises(OutsideWorkflow):
        connect("s3").put_object(Bucket=bucket, Key="k")
    assert (sandbox.events(), read_object(connect("s3"), bucket, "k")) == ([], None)


@pytest.mark.parametrize(("policy", "incidents"), [("record", ["unclassified"]), ("allow", []), ("block", [])])
def test_a_write_without_a_contract_follows_the_policy(connect, bucket, policy, incidents):
    s3 = connect("s3")
    with Sandbox() as sandbox, intercept(contracts=["aws"], unclassified=policy):
        with sandbox.failing_workflow():
            try:
                s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
            except Rejected:
                assert policy == "block"
        assert incident_kinds(sandbox) == incidents
    assert ("Status" in s3.get_bucket_versioning(Bucket=bucket)) == (policy != "block")


def test_a_contract_of_your_own_adds_a_service(connect, name):
    sqs, queue = connect("sqs"), contract("aws.sqs.create_queue", effect="reversible")

    @queue.undo(arguments={"url": "output.QueueUrl"})
    def delete_queue(url: str) -> None:
        sqs.delete_queue(QueueUrl=url)

    with Sandbox() as sandbox, intercept(contracts=[queue]), sandbox.failing_workflow():
        sqs.create_queue(QueueName=name)
        assert "QueueUrls" in sqs.list_queues(QueueNamePrefix=name)
    assert "QueueUrls" not in sqs.list_queues(QueueNamePrefix=name)


def test_calls_inside_a_tool_are_not_steps(sandbox, connect, bucket):
    @irreversible("reports.publish")
    def publish() -> None:
        connect("s3").upload_fileobj(io.BytesIO(b"report"), bucket, "k")

    with workflow("test"):
        publish()
    assert steps(sandbox) == ["publish SUCCEEDED"]


def test_a_transfer_does_not_use_the_native_client(sandbox, connect, bucket):
    with sandbox.failing_workflow():
        connect("s3").upload_fileobj(
            io.BytesIO(b"x"), bucket, "k", Config=TransferConfig(preferred_transfer_client="crt")
        )
    assert sandbox.undone() == ["aws.s3.put_object"]


def test_secrets_and_bodies_are_not_recorded(sandbox, connect, bucket, name):
    key, body = "k" * 32, io.BytesIO(b"skipped confidential body")
    body.seek(8)
    with workflow("test"):
        connect("s3").put_object(Bucket=bucket, Key="k", Body=body, SSECustomerAlgorithm="AES256", SSECustomerKey=key)
        connect("ec2").run_instances(**LAUNCH, UserData="export TOKEN=hunter2")
        material = connect("ec2").create_key_pair(KeyName=name)["KeyMaterial"]
    ledger = b"".join(map(encode, sandbox.events()))
    secrets = [key, "confidential body", "export TOKEN=hunter2", "not-a-real-secret-key", material.splitlines()[1]]
    assert bucket.encode() in ledger
    assert not [each for each in secrets if each.encode() in ledger or base64.b64encode(each.encode()) in ledger]
    assert read_object(connect("s3"), bucket, "k") == b"confidential body"


@pytest.mark.parametrize(("tags", "incidents"), [("kind=export", []), ("token=hunter2", ["changed_since"])])
def test_a_secret_inside_an_ordinary_parameter_is_not_recorded(sandbox, connect, bucket, tags, incidents):
    key = "exports/token=4242424242424242"  # the undo needs it, whatever it looks like
    with sandbox.failing_workflow():
        connect("s3").put_object(
            Bucket=bucket,
            Key=key,
            Metadata={"source": "postgres://app:hunter2@db/shop"},
            Tagging=tags,  # tags that are not recorded cannot be told from those of another writer
            WebsiteRedirectLocation="https://files.example/a?X-Amz-Signature=hunter2",
        )
    assert b"hunter2" not in b"".join(map(encode, sandbox.events()))
    assert (read_object(connect("s3"), bucket, key) is None, incident_kinds(sandbox)) == (not incidents, incidents)


def test_a_stream_that_cannot_seek_is_sent_whole(sandbox, connect, bucket):
    class Pipe:
        read = io.BytesIO(b"piped").read

    with sandbox.failing_workflow():
        connect("s3").upload_fileobj(Pipe(), bucket, "k")
        assert read_object(connect("s3"), bucket, "k") == b"piped"
    assert read_object(connect("s3"), bucket, "k") is None


def test_a_resumed_workflow_repeats_only_calls_with_other_bodies(sandbox, connect, bucket):
    s3 = connect("s3")
    with elsewhere():
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    versions = []
    for body in (b"a", b"a", b"b"):
        with open_workflow():
            versions.append(s3.put_object(Bucket=bucket, Key="k", Body=io.BytesIO(body))["VersionId"])
    assert versions[0] == versions[1] != versions[2]
    assert len(s3.list_object_versions(Bucket=bucket)["Versions"]) == 2


def test_every_try_has_the_steps_token(sandbox, moto, connect):
    moto.faults.append(("Action=RunInstances", Response("", 503)))
    with workflow("test"):
        connect("ec2", tries=2).run_instances(**LAUNCH)
    first, second = [re.search(r"ClientToken=([\w-]+)", each)[1] for each in moto.requests if "RunInstances" in each]
    assert (first, first.startswith("amends-do-"), steps(sandbox)) == (second, True, ["run_instances SUCCEEDED"])


@pytest.mark.parametrize(
    ("responses", "status"),
    [
        ([s3_error(403, "AccessDenied")], "FAILED"),
        ([Response("<html>Forbidden</html>", 403)], "UNKNOWN"),
        ([s3_error(500, "InternalError")] * 2, "UNKNOWN"),
        ([s3_error(500, "InternalError"), s3_error(403, "AccessDenied")], "UNKNOWN"),
        ([LOSE_RESPONSE, s3_error(403, "AccessDenied")], "UNKNOWN"),
        ([s3_error(400, "Throttling"), s3_error(403, "AccessDenied")], "FAILED"),
    ],
    ids=["refused", "proxy", "failed twice", "failed then refused", "lost then refused", "refused twice"],
)
def test_a_call_is_refused_only_if_every_try_was(sandbox, moto, connect, bucket, responses, status):
    s3 = connect("s3", tries=2)
    moto.faults += [("PUT /", each) for each in responses]
    with sandbox.failing_workflow(), pytest.raises(ClientError):
        s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    was_written = LOSE_RESPONSE in responses
    assert (steps(sandbox), read_object(s3, bucket, "k")) == ([f"put_object {status}"], b"x" if was_written else None)
    assert incident_kinds(sandbox) == ["undo_withheld"] * was_written


def test_a_region_redirect_is_one_step(sandbox, moto, connect, bucket):
    moto.faults.append(("PUT /", s3_error(301, "PermanentRedirect", **{"x-amz-bucket-region": "eu-west-1"})))
    with sandbox.failing_workflow():
        connect("s3").put_object(Bucket=bucket, Key="k", Body=b"x")
    assert (steps(sandbox), read_object(connect("s3"), bucket, "k")) == (["put_object SUCCEEDED"], None)


def test_a_call_that_was_never_sent_had_no_effect(sandbox, connect):
    s3 = connect("s3", endpoint_url=f"http://127.0.0.1:{free_port()}")
    with sandbox.failing_workflow():
        with pytest.raises(ParamValidationError):
            s3.delete_bucket()
        with pytest.raises(EndpointConnectionError):
            s3.delete_bucket(Bucket="any")
    assert (steps(sandbox), sandbox.incidents()) == (["delete_bucket FAILED"], [])


def test_an_undo_is_not_sent_to_another_endpoint(sandbox, moto, connect, bucket, monkeypatch):
    with sandbox.failing_workflow():
        connect("s3").put_object(Bucket=bucket, Key="k", Body=b"x")
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"{moto.url}/other")
        moto.requests.clear()
    assert (moto.requests, "AWS_ENDPOINT_URL" in sandbox.incidents()[0].detail) == ([], True)
    monkeypatch.setenv("AWS_ENDPOINT_URL", moto.url)
    sandbox.decide(sandbox.incidents()[0], "retry")
    assert read_object(connect("s3"), bucket, "k") is None


def test_an_undo_does_not_succeed_in_another_account(sandbox, connect):
    role = {"RoleArn": "arn:aws:iam::111122223333:role/agent", "RoleSessionName": "agent"}
    keys = connect("sts").assume_role(**role)["Credentials"]
    ec2 = connect("ec2", aws_access_key_id=keys["AccessKeyId"], aws_secret_access_key=keys["SecretAccessKey"])
    with sandbox.failing_workflow():
        ec2.allocate_address(Domain="vpc")
    assert len(ec2.describe_addresses()["Addresses"]) == 1
    assert "made in account 111122223333" in sandbox.incidents()[0].detail


@pytest.mark.parametrize(("mode", "recorded"), [("observe", ["put_object SUCCEEDED"]), ("off", [])])
def test_other_modes_send_only_the_call(moto, connect, bucket, monkeypatch, mode, recorded):
    monkeypatch.setenv("AMENDS_MODE", mode)
    moto.requests.clear()
    with Sandbox(settings=ProducerSettings(mode=mode)) as sandbox, intercept(contracts=["aws"]):
        connect("s3").put_object(Bucket=bucket, Key="outside")
        with workflow("test"):
            connect("s3").put_object(Bucket=bucket, Key="k")
        sandbox.settle()
        assert (steps(sandbox), [each[:3] for each in moto.requests]) == (recorded, ["PUT", "PUT"])


def test_every_contract_names_an_operation_and_is_used_by_these_tests():
    models = botocore.session.get_session()
    tests = "".join(path.read_text() for path in Path(__file__).parent.glob("test_*.py"))
    for full_name, entry in CONTRACTS.tools.items():
        _, service, method = full_name.split(".")
        operation = re.search(r"API_(\w+)\.html", entry["docs"])[1]
        tokens = models.get_service_model(service).operation_model(operation).idempotent_members
        assert (xform_name(operation), [entry["key_argument"]] if "key_argument" in entry else []) == (method, tokens)
        assert re.search(rf"\b{method}\b", tests), full_name


def test_the_gate_lets_a_workflow_create_its_bucket_or_table(sandbox, connect, name):
    gate, attribute = Gate(["aws"], within="2m", cache=0), {"AttributeName": "id"}
    with workflow("bucket", gate=gate):
        connect("s3").create_bucket(Bucket=name)
    with workflow("table", gate=gate):
        connect("dynamodb").create_table(
            TableName=name,
            KeySchema=[{**attribute, "KeyType": "HASH"}],
            AttributeDefinitions=[{**attribute, "AttributeType": "S"}],
            BillingMode="PAY_PER_REQUEST",
        )
    assert steps(sandbox) == ["create_bucket SUCCEEDED", "create_table SUCCEEDED"]


@pytest.mark.parametrize(("code", "error"), [("ExpiredToken", ClientError), ("AccessDenied", Rejected)])
def test_expired_credentials_in_a_capture_are_the_clients_error(sandbox, moto, connect, bucket, code, error):
    s3 = connect("s3")
    with sandbox.failing_workflow():
        moto.faults.append(("versions", Response(f"<Error><Code>{code}</Code></Error>", 400)))
        with pytest.raises(error, match=code):
            s3.put_object(Bucket=bucket, Key="a", Body=b"a")
        s3.put_object(Bucket=bucket, Key="a", Body=b"a")
    assert (s3.list_objects_v2(Bucket=bucket)["KeyCount"], sandbox.incidents()) == (0, [])


@pytest.mark.parametrize("code", ["", "UnauthorizedOperation", "AuthFailure"])
def test_the_gate_checks_the_callers_credentials(sandbox, moto, connect, code):
    is_denied = bool(code)
    ec2 = connect("ec2", region_name="ap-south-1")
    before = len(ec2.describe_volumes()["Volumes"])
    denial = f"<Response><Errors><Error><Code>{code}</Code></Error></Errors></Response>"
    moto.faults += [("DryRun=true", Response(denial, 403))] * is_denied
    outcome = pytest.raises(GateRejected, match=code) if is_denied else nullcontext()
    with outcome, workflow("test", gate=Gate(["aws"], within="2m")):
        ec2.create_volume(AvailabilityZone="ap-south-1a", Size=1)
    assert len(ec2.describe_volumes()["Volumes"]) == before + (not is_denied)
