"""A real processor and `amends compensator aws` undo the calls of a script that knows nothing of them."""

from contextlib import suppress

import pytest
from tests.support.aws_checks import read_object
from tests.support.kafka_helpers import eventually, settings_of
from tests.support.moto_server import aws_environment
from tests.support.remote_services import DEADLINE_S

from amends.integrations import intercept
from amends.kafka.admin.topics import check_topics, create_topics
from amends.local.supervision.components import ManagedProcesses, environment
from amends.producers import ProducerSettings, workflow
from amends.producers.execution.kafka_ledger import kafka_runtime


@pytest.mark.kafka
def test_a_compensator_undoes_calls_to_three_services(kafka, topic_prefix, tmp_path, moto, connect, bucket, name):
    cluster = settings_of(kafka, topic_prefix, partitions=1).model_copy(update={"lanes": ("aws",)})
    create_topics(cluster)
    eventually(lambda: not check_topics(cluster))
    s3, ec2 = connect("s3"), connect("ec2", region_name="eu-north-1")
    table = connect("dynamodb", resource=True).create_table(
        TableName=name,
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )
    table.put_item(Item={"id": "a", "data": {b"\xff"}})

    def look():
        return read_object(s3, bucket, "k"), table.scan()["Items"], ec2.describe_volumes()["Volumes"]

    before = look()
    waits = dict.fromkeys(("lease_ms", "standing_within_ms", "write_within_ms"), DEADLINE_S * 1_000)
    runtime = kafka_runtime(cluster, ProducerSettings.model_validate(waits))
    parts = ManagedProcesses(environment(cluster, ""), tmp_path)
    try:
        parts.amends("processor", "processor", environment={"AMENDS_PROCESSOR__APPLICATION_ID": topic_prefix})
        parts.amends("compensator", "compensator", "aws", "--processes", "1", environment=aws_environment(moto.url))
        with intercept(contracts=["aws"]), suppress(TimeoutError), workflow("w", runtime=runtime):
            s3.put_object(Bucket=bucket, Key="k", Body=b"new")
            table.update_item(Key={"id": "a"}, AttributeUpdates={"data": {"Action": "DELETE"}})
            ec2.create_volume(AvailabilityZone="eu-north-1a", Size=1)
            assert all(now != earlier for now, earlier in zip(look(), before, strict=True))
            raise TimeoutError
        eventually(lambda: look() == before or parts.dead(parts.running), DEADLINE_S, interval_s=0.5)
        assert look() == before, [part.log_tail() for part in parts.running]
    finally:
        parts.stop()
        runtime.close()
