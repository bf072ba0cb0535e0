"""A rollback never deletes the last copy of data that a workflow has moved."""

import pytest
from tests.support.aws_checks import elsewhere, force, incident_kinds, read_object

CONTENT = b"the only copy"
ID = {"AttributeName": "id"}


@pytest.fixture
def s3(connect):
    return connect("s3")


@pytest.fixture
def table(connect, name):
    with elsewhere():
        made = connect("dynamodb", resource=True).create_table(
            TableName=name,
            KeySchema=[{**ID, "KeyType": "HASH"}],
            AttributeDefinitions=[{**ID, "AttributeType": "S"}],
            BillingMode="PAY_PER_REQUEST",
        )
        made.put_item(Item={"id": "a", "text": "the only copy"})
    return made


def prepare(s3, bucket, *versioning):
    with elsewhere():
        for status in versioning:
            s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})
        return s3.put_object(Bucket=bucket, Key="a", Body=CONTENT).get("VersionId")


REMOVALS = {
    "delete": lambda s3, bucket, version: s3.delete_object(Bucket=bucket, Key="a"),
    "overwrite": lambda s3, bucket, version: s3.put_object(Bucket=bucket, Key="a", Body=b"other"),
    "batch": lambda s3, bucket, version: s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "a"}]}),
    "version": lambda s3, bucket, version: s3.delete_object(Bucket=bucket, Key="a", VersionId=version),
}


@pytest.mark.parametrize("is_removed_first", [False, True])
@pytest.mark.parametrize(
    ("removal", "versioning"),
    [("delete", ()), ("overwrite", ()), ("batch", ()), ("delete", ("Enabled", "Suspended")), ("version", ("Enabled",))],
)
def test_the_copy_of_a_destroyed_object_is_kept(sandbox, s3, bucket, removal, versioning, is_removed_first):
    version = prepare(s3, bucket, *versioning)
    with sandbox.failing_workflow():
        if is_removed_first:
            REMOVALS[removal](s3, bucket, version)
            s3.put_object(Bucket=bucket, Key="b", Body=CONTENT)
        else:
            s3.copy_object(Bucket=bucket, Key="b", CopySource=f"{bucket}/a")
            REMOVALS[removal](s3, bucket, version)
    if removal == "version" and not is_removed_first:  # it names the copy's source, so the copy first waits for it
        assert (read_object(s3, bucket, "b"), incident_kinds(sandbox)) == (CONTENT, ["undo_failed"])
        sandbox.decide(sandbox.incidents()[0], "accept-harmless")
    assert (read_object(s3, bucket, "b"), "undo_withheld" in incident_kinds(sandbox)) == (CONTENT, True)


def test_a_message_that_was_deleted_from_its_queue_stays_where_it_was_stored(sandbox, connect, name, table):
    sqs = connect("sqs")
    with elsewhere():
        queue = {"QueueUrl": sqs.create_queue(QueueName=name)["QueueUrl"]}
        sqs.send_message(**queue, MessageBody="an order")
    with sandbox.failing_workflow():
        [message] = sqs.receive_message(**queue)["Messages"]
        sqs.delete_message(**queue, ReceiptHandle=message["ReceiptHandle"])
        table.put_item(Item={"id": "b", "text": message["Body"]})
    assert table.get_item(Key={"id": "b"})["Item"]["text"] == "an order"
    assert sorted(incident_kinds(sandbox)) == ["unclassified", "undo_withheld"]


def test_the_copy_needs_its_own_decision_after_the_loss_is_accepted(sandbox, s3, bucket):
    prepare(s3, bucket)
    with sandbox.failing_workflow():
        s3.copy_object(Bucket=bucket, Key="b", CopySource=f"{bucket}/a")
        s3.delete_object(Bucket=bucket, Key="a")
    sandbox.decide(next(each for each in sandbox.incidents() if each.kind == "undo_failed"), "accept-loss")
    assert read_object(s3, bucket, "b") == CONTENT
    force(sandbox)
    assert (read_object(s3, bucket, "b"), sandbox.incidents()) == (None, [])


def test_a_move_in_a_versioned_bucket_is_undone(sandbox, s3, bucket):
    prepare(s3, bucket, "Enabled")
    with sandbox.failing_workflow():
        s3.delete_object(Bucket=bucket, Key="a")
        s3.put_object(Bucket=bucket, Key="b", Body=CONTENT)
    assert ([read_object(s3, bucket, key) for key in "ab"], sandbox.phase()) == ([CONTENT, None], "COMPENSATED")


def test_a_move_between_items_is_undone_from_its_end(sandbox, table):
    with sandbox.failing_workflow():
        table.put_item(Item={"id": "b", "text": "the only copy"})
        table.delete_item(Key={"id": "a"})
    assert table.scan()["Items"] == [{"id": "a", "text": "the only copy"}]
    assert sandbox.undone() == ["aws.dynamodb.delete_item", "aws.dynamodb.put_item"]


def test_the_copy_of_an_item_that_cannot_be_restored_is_kept(sandbox, s3, bucket, table):
    with sandbox.failing_workflow():
        s3.put_object(Bucket=bucket, Key="b", Body=CONTENT)
        table.delete_item(Key={"id": "a"})
        with elsewhere():
            table.put_item(Item={"id": "a", "text": "another"})
    assert read_object(s3, bucket, "b") == CONTENT
    assert sorted(incident_kinds(sandbox)) == ["changed_since", "undo_withheld"]


def test_an_item_and_a_volume_are_kept_after_a_possible_source_is_destroyed(sandbox, connect, s3, bucket, table):
    prepare(s3, bucket)
    ec2 = connect("ec2")
    with sandbox.failing_workflow():
        volume = ec2.create_volume(AvailabilityZone="us-east-1a", Size=1)["VolumeId"]
        table.update_item(Key={"id": "b"}, UpdateExpression="SET body = :b", ExpressionAttributeValues={":b": CONTENT})
        s3.delete_object(Bucket=bucket, Key="a")
    assert table.get_item(Key={"id": "b"})["Item"]["body"] == CONTENT
    assert ec2.describe_volumes(VolumeIds=[volume])["Volumes"]


def test_the_export_of_a_deleted_table_is_kept_with_its_bucket(sandbox, s3, table, name):
    with sandbox.failing_workflow():
        s3.create_bucket(Bucket=name)
        s3.put_object(Bucket=name, Key="export", Body=CONTENT)
        table.meta.client.delete_table(TableName=table.name)
    assert read_object(s3, name, "export") == CONTENT


def test_the_delete_of_a_missing_key_holds_nothing_back(sandbox, s3, bucket):
    with sandbox.failing_workflow():
        s3.put_object(Bucket=bucket, Key="b", Body=CONTENT)
        s3.delete_object(Bucket=bucket, Key="missing")
    assert (read_object(s3, bucket, "b"), sandbox.phase()) == (None, "COMPENSATED")


def test_an_object_that_was_put_back_after_a_delete_without_a_response_is_kept(sandbox, s3, bucket):
    prepare(s3, bucket)
    sandbox.lose_answer("aws.s3.delete_object")
    with sandbox.failing_workflow():
        with pytest.raises(TimeoutError):
            s3.delete_object(Bucket=bucket, Key="a")
        s3.put_object(Bucket=bucket, Key="a", Body=CONTENT)  # within one second, the two look the same
    assert read_object(s3, bucket, "a") == CONTENT
    assert "undo_withheld" in incident_kinds(sandbox)
