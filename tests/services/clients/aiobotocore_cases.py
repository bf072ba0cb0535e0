"""The cases for aiobotocore and s3fs. test_aiobotocore.py runs them in their own environment, with a moto server."""

import asyncio
import os
import uuid
from contextlib import asynccontextmanager

import aiohttp
import botocore.session
import pytest
import s3fs
from aiobotocore.config import AioConfig
from aiobotocore.session import get_session
from botocore.exceptions import BotoCoreError, ClientError, EndpointConnectionError
from tests.support.aws_checks import incident_kinds, read_object, steps

from amends.integrations import intercept
from amends.integrations.outgoing.boto.outcomes import had_no_effect
from amends.local.supervision.child_process import free_port
from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools.errors import OutsideWorkflow, Rejected

ONE_TRY = AioConfig(retries={"total_max_attempts": 1})


@pytest.fixture
def s3():
    return botocore.session.get_session().create_client("s3")


@pytest.fixture
def bucket(s3):
    name = f"n{uuid.uuid4().hex[:12]}"
    s3.create_bucket(Bucket=name)
    return name


@pytest.fixture
def sandbox(bucket):
    with Sandbox() as opened, intercept(contracts=["aws"], unclassified="block"):
        yield opened


@asynccontextmanager
async def connect(service, **options):
    async with get_session().create_client(service, config=ONE_TRY, **options) as client:
        yield client


async def test_a_put_is_one_step_that_is_undone(sandbox, s3, bucket):
    async with connect("s3") as client, sandbox.failing_workflow():
        await asyncio.gather(*(client.put_object(Bucket=bucket, Key=key, Body=b"1") for key in "ab"))
        assert (await client.list_objects_v2(Bucket=bucket))["KeyCount"] == 2
    assert (steps(sandbox), incident_kinds(sandbox)) == (["put_object SUCCEEDED"] * 2, [])
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0


async def test_the_capture_uses_the_clients_endpoint_and_credentials(sandbox, bucket, monkeypatch):
    endpoint = os.environ["AWS_ENDPOINT_URL"]
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{free_port()}")
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.delenv(name)
    keys = {"aws_access_key_id": "testing", "aws_secret_access_key": "other"}
    async with connect("s3", endpoint_url=endpoint, **keys) as client, workflow("w"):
        await client.put_object(Bucket=bucket, Key="k")
    assert steps(sandbox) == ["put_object SUCCEEDED"]


async def test_an_item_is_restored(bucket):
    schema = {"AttributeName": "id"}
    old = {"id": {"S": "1"}, "state": {"S": "old"}}
    count = {"TableName": bucket, "Key": {"id": old["id"]}, "UpdateExpression": "ADD serial :x"}
    count |= {"ExpressionAttributeValues": {":x": {"N": "1"}}, "ReturnValues": "UPDATED_NEW"}
    async with connect("dynamodb") as client:
        await client.create_table(
            TableName=bucket,
            KeySchema=[{**schema, "KeyType": "HASH"}],
            AttributeDefinitions=[{**schema, "AttributeType": "S"}],
            BillingMode="PAY_PER_REQUEST",
        )
        await client.put_item(TableName=bucket, Item=old)
        with Sandbox() as sandbox, intercept(contracts=["aws"], unclassified="block"):
            async with sandbox.failing_workflow():
                await client.put_item(TableName=bucket, Item={**old, "state": {"S": "new"}})
                await asyncio.gather(*(client.update_item(**count) for _ in range(4)))
            assert (await client.get_item(TableName=bucket, Key={"id": old["id"]}))["Item"] == old


async def test_a_put_whose_response_was_lost_is_not_taken_for_unsent(sandbox, s3, bucket):
    async with connect("s3") as client, sandbox.failing_workflow():
        with pytest.raises(BotoCoreError):
            await client.put_object(Bucket=bucket, Key="lost", Body=b"1")
    assert steps(sandbox) == ["put_object UNKNOWN"]
    assert read_object(s3, bucket, "lost") is None or incident_kinds(sandbox)


async def test_a_refusal_of_aiohttps_own_retry_does_not_erase_the_first_try(sandbox, bucket):
    async with connect("s3") as client, sandbox.failing_workflow():
        with pytest.raises(ClientError, match="PreconditionFailed"):
            await client.put_object(Bucket=bucket, Key="retried", Body=b"1", IfNoneMatch="*")
    assert steps(sandbox) == ["put_object UNKNOWN"]


def test_only_a_failure_to_connect_means_that_nothing_was_sent():
    causes = (aiohttp.ClientConnectorError(None, ConnectionRefusedError()), aiohttp.ClientOSError(104, "reset"))
    errors = [EndpointConnectionError(endpoint_url="", error=cause) for cause in causes]
    assert [had_no_effect("PutObject", None, error) for error in errors] == [True, False]


async def test_a_resumed_workflow_gets_the_recorded_response(sandbox, s3, bucket):
    tags = []
    for _ in range(2):
        async with connect("s3") as client, workflow("w", on_existing="resume") as wf:
            tags.append((await client.put_object(Bucket=bucket, Key="k", Body=b"1"))["ETag"])
            wf.leave_open("1h")
    assert (tags[0], steps(sandbox)) == (tags[1], ["put_object SUCCEEDED"])


async def test_a_write_outside_a_workflow_is_not_sent(sandbox, s3, bucket):
    async with connect("s3") as client:
        with pytest.raises(OutsideWorkflow):
            await client.put_object(Bucket=bucket, Key="k", Body=b"1")
    assert read_object(s3, bucket, "k") is None


async def test_a_worker_polls_and_acknowledges_outside_a_workflow(bucket):
    async with connect("sqs") as client:
        queue = {"QueueUrl": (await client.create_queue(QueueName=bucket))["QueueUrl"]}
        await client.send_message(**queue, MessageBody="a job")
        with intercept(contracts=["aws"], unclassified="block"):
            [message] = (await client.receive_message(**queue))["Messages"]
            await client.change_message_visibility(**queue, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=0)
            await client.delete_message(**queue, ReceiptHandle=message["ReceiptHandle"])
            assert "Messages" not in await client.receive_message(**queue)


async def test_a_write_without_a_contract_is_blocked(sandbox, bucket):
    async with connect("sqs") as client, workflow("w"):
        with pytest.raises(Rejected):
            await client.create_queue(QueueName=bucket)
        assert "QueueUrls" not in await client.list_queues(QueueNamePrefix=bucket)


def test_a_file_of_s3fs_is_removed(sandbox, s3, bucket):
    with sandbox.failing_workflow():
        with s3fs.S3FileSystem(skip_instance_cache=True).open(f"{bucket}/a.csv", "wb") as file:
            file.write(b"1,2")
        assert read_object(s3, bucket, "a.csv") == b"1,2"
    assert (read_object(s3, bucket, "a.csv"), incident_kinds(sandbox)) == (None, [])


async def test_a_volume_with_the_callers_token_is_undone(sandbox):
    async with connect("ec2") as client:
        async with sandbox.failing_workflow():
            made = await client.create_volume(AvailabilityZone="us-east-1a", Size=1, ClientToken="disk-1")
        left = await client.describe_volumes(Filters=[{"Name": "volume-id", "Values": [made["VolumeId"]]}])
    assert (left["Volumes"], sandbox.phase()) == ([], "COMPENSATED")
