"""The S3 contracts against moto: each call is made, rolled back, and the bucket compared."""

import io
import time

import pytest
from boto3.s3.transfer import TransferConfig
from botocore.exceptions import ConnectionClosedError
from tests.support.aws_checks import elsewhere, force, incident_kinds, open_workflow, read_object, steps
from tests.support.dry_checks import check_and_undo
from tests.support.moto_server import LOSE_REQUEST, LOSE_RESPONSE

from amends.integrations.catalog.aws.s3_objects import read_history
from amends.producers import workflow
from amends.testing import AgentKilled

pytestmark = pytest.mark.sampled

KEY = "reports/a b+ü.txt"
PART = 5 * 1024 * 1024
IN_PARTS = TransferConfig(multipart_threshold=PART, multipart_chunksize=PART)


@pytest.fixture
def s3(connect):
    return connect("s3")


def prepare(s3, bucket, versioning, earlier):
    with elsewhere():
        if versioning:
            s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        if versioning == "Suspended":
            s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Suspended"})
        s3.put_object(Bucket=bucket, Key=f"{KEY}.source", Body=b"new")
        if earlier:
            s3.put_object(Bucket=bucket, Key=KEY, Body=b"earlier")
    return history(s3, bucket)


def history(s3, bucket):
    listed = s3.list_object_versions(Bucket=bucket)
    entries = [*listed.get("Versions", ()), *listed.get("DeleteMarkers", ())]
    uploads = s3.list_multipart_uploads(Bucket=bucket).get("Uploads", [])
    return [(each["Key"], each["VersionId"], each.get("ETag"), each["IsLatest"]) for each in entries], uploads


def put(s3, bucket):
    s3.put_object(Bucket=bucket, Key=KEY, Body=io.BytesIO(b"new"))


def copy(s3, bucket):
    s3.copy_object(Bucket=bucket, Key=KEY, CopySource={"Bucket": bucket, "Key": f"{KEY}.source"})


def complete(s3, bucket):
    upload = {"Bucket": bucket, "Key": KEY}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    part = s3.upload_part(**upload, PartNumber=1, Body=b"new")
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]})


def delete(s3, bucket):
    s3.delete_object(Bucket=bucket, Key=KEY)


WRITES = [put, copy, complete]
REQUESTS = {put: "PUT /", copy: "PUT /", complete: "<CompleteMultipartUpload", delete: "DELETE /"}
RESTORABLE = [("", False), ("Suspended", False), ("Enabled", False), ("Enabled", True)]


@pytest.mark.parametrize("call", [*WRITES, delete])
@pytest.mark.parametrize(("versioning", "earlier"), RESTORABLE)
def test_a_call_is_undone(sandbox, s3, bucket, call, versioning, earlier):
    before = prepare(s3, bucket, versioning, earlier)
    with sandbox.failing_workflow():
        call(s3, bucket)
        assert read_object(s3, bucket, KEY) == (None if call is delete else b"new")
    assert (history(s3, bucket), sandbox.phase()) == (before, "COMPENSATED")


@pytest.mark.parametrize("call", [*WRITES, delete])
@pytest.mark.parametrize("fault", [LOSE_RESPONSE, LOSE_REQUEST])
@pytest.mark.parametrize("versioning", ["", "Enabled"])
def test_a_call_without_a_response_is_probed(sandbox, moto, s3, bucket, call, fault, versioning):
    before = prepare(s3, bucket, versioning, earlier=bool(versioning))
    moto.faults.append((REQUESTS[call], fault))
    with sandbox.failing_workflow(), pytest.raises(ConnectionClosedError):
        call(s3, bucket)
    if call is not complete and history(s3, bucket) != before:  # only an upload's id shows who wrote an object
        assert (fault, incident_kinds(sandbox)) == (LOSE_RESPONSE, ["undo_withheld"])
        force(sandbox)
    assert (history(s3, bucket), sandbox.phase()) == (before, "COMPENSATED")


@pytest.mark.parametrize("call", [put, copy, delete])
def test_another_writers_equal_call_is_not_taken_for_a_lost_one(sandbox, moto, s3, bucket, call):
    prepare(s3, bucket, "Enabled", earlier=True)
    moto.faults.append((REQUESTS[call], LOSE_REQUEST))
    with sandbox.failing_workflow():
        with pytest.raises(ConnectionClosedError):
            call(s3, bucket)
        with elsewhere():
            call(s3, bucket)
        theirs = history(s3, bucket)
    assert (history(s3, bucket), incident_kinds(sandbox)) == (theirs, ["undo_withheld"])


@pytest.mark.parametrize("call", [put, delete])
def test_the_version_of_a_hidden_retry_is_removed_too(sandbox, moto, connect, bucket, call):
    s3 = connect("s3", tries=2)
    before = prepare(s3, bucket, "Enabled", earlier=True)
    moto.faults.append((REQUESTS[call], LOSE_RESPONSE))
    with sandbox.failing_workflow():
        call(s3, bucket)
        assert len(history(s3, bucket)[0]) == len(before[0]) + 2
    assert (history(s3, bucket), len(steps(sandbox))) == (before, 1)


@pytest.mark.parametrize("call", [*WRITES, delete])
@pytest.mark.parametrize("versioning", ["", "Suspended"])
def test_destroyed_content_becomes_an_incident(sandbox, s3, bucket, call, versioning):
    prepare(s3, bucket, versioning, earlier=True)
    with sandbox.failing_workflow():
        call(s3, bucket)
    [incident] = [each for each in sandbox.incidents() if each.tool_name != "aws.s3.create_multipart_upload"]
    assert "cannot be restored" in incident.detail
    assert read_object(s3, bucket, KEY) == (None if call is delete else b"new")


@pytest.mark.parametrize("call", [put, delete])
def test_an_object_from_before_versioning_is_restored(sandbox, s3, bucket, call):
    prepare(s3, bucket, "", earlier=True)
    prepare(s3, bucket, "Enabled", earlier=False)
    with sandbox.failing_workflow():
        call(s3, bucket)
    assert (read_object(s3, bucket, KEY), sandbox.phase()) == (b"earlier", "COMPENSATED")


def test_a_resumed_workflow_does_not_upload_again(sandbox, moto, s3, bucket):
    for _ in range(2):
        moto.requests.clear()
        with open_workflow():
            s3.upload_fileobj(io.BytesIO(b"x" * (PART + 1)), bucket, KEY, Config=IN_PARTS)
    assert moto.requests == []
    assert s3.head_object(Bucket=bucket, Key=KEY)["ContentLength"] == PART + 1


def test_deleting_a_version_becomes_an_incident(sandbox, s3, bucket):
    prepare(s3, bucket, "Enabled", earlier=True)
    with sandbox.failing_workflow():
        s3.delete_object(Bucket=bucket, Key=KEY, VersionId=s3.head_object(Bucket=bucket, Key=KEY)["VersionId"])
    assert "deleted a version permanently" in sandbox.incidents()[0].detail


def test_the_only_version_that_is_left_is_kept(sandbox, s3, bucket):
    prepare(s3, bucket, "Enabled", earlier=True)
    earlier = s3.head_object(Bucket=bucket, Key=KEY)["VersionId"]
    with sandbox.failing_workflow():
        put(s3, bucket)
        with elsewhere():
            s3.delete_object(Bucket=bucket, Key=KEY, VersionId=earlier)
    assert (read_object(s3, bucket, KEY), incident_kinds(sandbox)) == (b"new", ["undo_failed"])


@pytest.mark.parametrize(("versioning", "incidents"), [("", ["changed_since"]), ("Enabled", [])])
def test_a_later_write_is_kept(sandbox, s3, bucket, versioning, incidents):
    before = prepare(s3, bucket, versioning, earlier=False)
    with sandbox.failing_workflow():
        put(s3, bucket)
        with elsewhere():
            s3.put_object(Bucket=bucket, Key=KEY, Body=b"later")
    assert (read_object(s3, bucket, KEY), incident_kinds(sandbox)) == (b"later", incidents)
    assert len(history(s3, bucket)[0]) == len(before[0]) + 1


def test_several_calls_on_one_key_are_undone(sandbox, s3, bucket):
    before = prepare(s3, bucket, "Enabled", earlier=True)
    with sandbox.failing_workflow():
        for call in (put, put, delete, copy):
            call(s3, bucket)
    assert (history(s3, bucket), sandbox.phase()) == (before, "COMPENSATED")


def remove_latest(s3, bucket):
    """As another writer, remove the key's latest version or delete marker, which brings back the one before it."""
    [version] = [id for key, id, _, is_latest in history(s3, bucket)[0] if key == KEY and is_latest]
    with elsewhere():
        s3.delete_object(Bucket=bucket, Key=KEY, VersionId=version)


@pytest.mark.parametrize(("first", "second"), [(put, put), (put, copy), (put, complete), (put, delete), (delete, put)])
def test_a_version_that_someone_brought_back_is_removed_only_by_force(sandbox, s3, bucket, first, second):
    before = prepare(s3, bucket, "Enabled", earlier=True)
    with sandbox.failing_workflow():
        first(s3, bucket)
        second(s3, bucket)
        remove_latest(s3, bucket)
        theirs = history(s3, bucket)
    assert (history(s3, bucket), incident_kinds(sandbox)) == (theirs, ["changed_since"])
    force(sandbox)
    assert (history(s3, bucket), sandbox.phase()) == (before, "COMPENSATED")


@pytest.mark.parametrize("calls", [1, 2])
def test_no_incident_opens_if_someone_has_removed_all_the_workflows_versions(sandbox, s3, bucket, calls):
    before = prepare(s3, bucket, "Enabled", earlier=calls == 1)
    with sandbox.failing_workflow():
        for _ in range(calls):
            put(s3, bucket)
        for _ in range(calls):
            remove_latest(s3, bucket)
    assert (history(s3, bucket), sandbox.phase()) == (before, "COMPENSATED")


@pytest.mark.parametrize("versioning", ["", "Enabled"])
def test_an_undo_does_not_take_its_own_lost_attempt_for_another_writer(sandbox, moto, s3, bucket, versioning):
    before = prepare(s3, bucket, versioning, earlier=False)
    with sandbox.failing_workflow():
        put(s3, bucket)
        put(s3, bucket)
        moto.faults.append(("DELETE /", LOSE_RESPONSE))
    assert (history(s3, bucket), sandbox.phase()) == (before, "COMPENSATED")


@pytest.mark.parametrize("size", [10, PART + 10])
def test_a_managed_transfer_is_undone(sandbox, s3, bucket, tmp_path, size):
    content, progress = bytes(range(10)) * (size // 10), []
    (tmp_path / "file").write_bytes(content)
    with sandbox.failing_workflow():
        s3.upload_file(str(tmp_path / "file"), bucket, KEY, Config=IN_PARTS, Callback=progress.append)
        s3.copy({"Bucket": bucket, "Key": KEY}, bucket, "copy", Config=IN_PARTS)
        assert read_object(s3, bucket, "copy") == content
    assert (history(s3, bucket), sandbox.phase(), sum(progress)) == (([], []), "COMPENSATED", len(content))
    assert ("upload_part_copy SUCCEEDED" in steps(sandbox)) == (size > PART)


@pytest.mark.parametrize("aborted", [False, True])
def test_an_unfinished_upload_is_aborted(sandbox, s3, bucket, aborted):
    with sandbox.failing_workflow():
        upload = s3.create_multipart_upload(Bucket=bucket, Key=KEY)["UploadId"]
        s3.upload_part(Bucket=bucket, Key=KEY, UploadId=upload, PartNumber=1, Body=b"part")
        if aborted:
            s3.abort_multipart_upload(Bucket=bucket, Key=KEY, UploadId=upload)
    assert (history(s3, bucket), sandbox.phase()) == (([], []), "COMPENSATED")


def test_the_caller_gets_the_error_for_a_missing_bucket(sandbox, s3, name):
    with sandbox.failing_workflow(), pytest.raises(s3.exceptions.NoSuchBucket):
        put(s3, name)
    assert steps(sandbox) == ["put_object FAILED"]


@pytest.mark.parametrize("versioning", ["", "Enabled"])
@pytest.mark.parametrize("fault", [LOSE_RESPONSE, LOSE_REQUEST])
def test_the_callers_own_retry_leaves_nothing_behind(sandbox, moto, s3, bucket, versioning, fault):
    before = prepare(s3, bucket, versioning, earlier=False)
    moto.faults.append(("PUT /", fault))
    with sandbox.failing_workflow():
        with pytest.raises(ConnectionClosedError):
            put(s3, bucket)
        put(s3, bucket)
        assert read_object(s3, bucket, KEY) == b"new"
    if fault == LOSE_RESPONSE:  # the retry is a step of its own, and the first object may be another writer's
        force(sandbox)
    assert (history(s3, bucket), sandbox.phase()) == (before, "COMPENSATED")


def test_the_call_of_a_killed_agent_is_undone_on_an_operators_decision(sandbox, s3, bucket):
    before = prepare(s3, bucket, "Enabled", earlier=True)
    sandbox.kill_in("aws.s3.put_object")
    with pytest.raises(AgentKilled), workflow("test"):
        put(s3, bucket)
    assert history(s3, bucket) != before
    sandbox.settle()
    force(sandbox)
    assert history(s3, bucket) == before


def buckets(s3):
    return [each["Name"] for each in s3.list_buckets()["Buckets"]]


def test_a_new_bucket_is_deleted_after_its_objects(sandbox, s3):
    with sandbox.failing_workflow():
        s3.create_bucket(Bucket="plain")
        put(s3, "plain")
    assert ("plain" in buckets(s3), sandbox.undone()) == (False, ["aws.s3.put_object", "aws.s3.create_bucket"])


def test_a_bucket_whose_response_was_lost_is_deleted_on_an_operators_decision(sandbox, moto, s3, name):
    moto.faults.append(("PUT /", LOSE_RESPONSE))
    with sandbox.failing_workflow(), pytest.raises(ConnectionClosedError):
        s3.create_bucket(Bucket=name)
    assert name in buckets(s3)
    force(sandbox)
    assert (name in buckets(s3), sandbox.undone()) == (False, ["aws.s3.create_bucket"])


def test_a_bucket_that_existed_is_kept(sandbox, s3, bucket):
    with sandbox.failing_workflow():
        s3.create_bucket(Bucket=bucket)
    assert (bucket in buckets(s3), sandbox.phase()) == (True, "COMPENSATED")


def test_a_bucket_with_another_writers_object_is_kept(sandbox, s3, name):
    with sandbox.failing_workflow():
        s3.create_bucket(Bucket=name)
        with elsewhere():
            put(s3, name)
    assert (read_object(s3, name, KEY), incident_kinds(sandbox)) == (b"new", ["changed_since"])


def test_irreversible_calls_become_incidents(sandbox, s3, bucket):
    with sandbox.failing_workflow():
        s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": KEY}]})
        s3.delete_bucket(Bucket=bucket)
    assert incident_kinds(sandbox) == ["irreversible"] * 2


@pytest.mark.parametrize("call", [put, copy])
def test_an_equal_write_has_nothing_to_undo(sandbox, s3, bucket, call):
    prepare(s3, bucket, "", earlier=False)
    with elsewhere():
        put(s3, bucket)
    with sandbox.failing_workflow():
        call(s3, bucket)
    assert (read_object(s3, bucket, KEY), sandbox.phase()) == (b"new", "COMPENSATED")


def test_a_before_image_keeps_the_meaning_that_older_compensators_give_it(sandbox, s3, bucket):
    with elsewhere():
        s3.put_object(Bucket=bucket, Key=KEY, Body=b"")
        location = {"region": s3.meta.region_name, "endpoint": s3.meta.endpoint_url, "account": None}
        image = read_history(Bucket=bucket, Key=KEY, aws=location)
    assert (image["existed"], image["destroys"]) == (True, True)  # without `destroys`, they delete the object
    assert [sorted(each) for each in image["objects"]] == [["etag", "id", "modified"]]  # they compare whole entries


@pytest.mark.parametrize("lost", [{"Metadata": {"owner": "a"}}, {"ContentType": "text/csv"}, {"Tagging": "a=b"}])
def test_an_equal_body_that_replaces_other_attributes_is_a_loss(sandbox, s3, bucket, lost):
    with elsewhere():
        s3.put_object(Bucket=bucket, Key=KEY, Body=b"new", **lost)
    with sandbox.failing_workflow():
        put(s3, bucket)
    assert (read_object(s3, bucket, KEY), incident_kinds(sandbox)) == (b"new", ["undo_failed"])


def test_an_object_with_its_own_metadata_and_tags_and_its_copy_are_undone(sandbox, s3, bucket):
    with sandbox.failing_workflow():
        s3.put_object(Bucket=bucket, Key=f"{KEY}.source", Body=b"x", Metadata={"Owner": "a"}, Tagging="a=b&c=")
        copy(s3, bucket)
    assert (history(s3, bucket), sandbox.phase()) == (([], []), "COMPENSATED")


def put_later(s3, bucket):
    time.sleep(3.1)  # S3's times are in whole seconds
    put(s3, bucket)


@pytest.mark.parametrize(
    "edit",
    [
        lambda s3, bucket: s3.put_object(Bucket=bucket, Key=KEY, Body=b"new", Metadata={"reviewed": "yes"}),
        lambda s3, bucket: s3.put_object_tagging(
            Bucket=bucket, Key=KEY, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]}
        ),
        lambda s3, bucket: s3.put_object(Bucket=bucket, Key=KEY, Body=b"later"),
        put_later,
    ],
    ids=["metadata", "tags", "content", "equal content"],
)
def test_an_object_that_another_writer_has_edited_is_deleted_only_by_force(sandbox, s3, bucket, edit):
    with sandbox.failing_workflow():
        put(s3, bucket)
        with elsewhere():
            edit(s3, bucket)
    assert (read_object(s3, bucket, KEY) is None, incident_kinds(sandbox)) == (False, ["changed_since"])
    force(sandbox)
    assert (read_object(s3, bucket, KEY), sandbox.incidents()) == (None, [])


@pytest.mark.parametrize("call", [put, delete])
def test_a_key_that_was_deleted_in_a_suspended_bucket_stays_deleted(sandbox, s3, bucket, call):
    prepare(s3, bucket, "Enabled", earlier=True)
    with elsewhere():
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Suspended"})
        delete(s3, bucket)
    with sandbox.failing_workflow():
        call(s3, bucket)
    assert (read_object(s3, bucket, KEY), sandbox.phase()) == (None, "COMPENSATED")


@pytest.mark.parametrize(
    ("method", "parameters"),
    [
        ("put_bucket_tagging", {"Tagging": {"TagSet": [{"Key": "team", "Value": "b"}]}}),
        ("put_bucket_versioning", {"VersioningConfiguration": {"Status": "Enabled"}}),
        ("put_bucket_website", {"WebsiteConfiguration": {"IndexDocument": {"Suffix": "index.html"}}}),
        ("put_bucket_accelerate_configuration", {"AccelerateConfiguration": {"Status": "Enabled"}}),
        ("create_multipart_upload", {"Key": KEY}),
    ],
)
def test_a_bucket_that_another_writer_has_configured_is_deleted_only_by_force(sandbox, s3, name, method, parameters):
    with sandbox.failing_workflow():
        s3.create_bucket(Bucket=name)
        with elsewhere():
            getattr(s3, method)(Bucket=name, **parameters)
    assert (name in buckets(s3), incident_kinds(sandbox)) == (True, ["changed_since"])
    force(sandbox)
    assert name not in buckets(s3)


def upload_with_tags(s3, bucket, **tagging):
    address = {"Bucket": bucket, "Key": KEY}
    address["UploadId"] = s3.create_multipart_upload(**address, **tagging)["UploadId"]
    part = s3.upload_part(**address, PartNumber=1, Body=b"x")
    s3.complete_multipart_upload(**address, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]})


def put_with_tags(s3, bucket, **tagging):
    s3.put_object(Bucket=bucket, Key=KEY, Body=b"x", **tagging)


@pytest.mark.parametrize("write", [put_with_tags, upload_with_tags])
@pytest.mark.parametrize(("own", "is_retagged"), [({}, True), ({"Tagging": "a=1"}, True), ({"Tagging": "a=1"}, False)])
def test_an_object_is_kept_only_if_it_has_a_tag_that_the_call_did_not_give_it(
    sandbox, s3, bucket, write, own, is_retagged
):
    with sandbox.failing_workflow():
        write(s3, bucket, **own)
        if is_retagged:
            with elsewhere():
                s3.put_object_tagging(Bucket=bucket, Key=KEY, Tagging={"TagSet": [{"Key": "a", "Value": "2"}]})
    assert read_object(s3, bucket, KEY) == (b"x" if is_retagged else None)
    assert ("changed_since" in incident_kinds(sandbox)) == is_retagged


@pytest.mark.parametrize("versioning", ["", "Suspended"])
@pytest.mark.parametrize("later", [[copy], [delete], [complete, put, delete], [delete, put], [complete, put]])
def test_a_key_that_the_workflow_created_needs_no_operator(sandbox, s3, bucket, later, versioning):
    before = prepare(s3, bucket, versioning, earlier=False)
    with sandbox.failing_workflow():
        s3.put_object(Bucket=bucket, Key=KEY, Body=b"first")
        for call in later:
            call(s3, bucket)
    assert (history(s3, bucket), incident_kinds(sandbox)) == (before, [])


@pytest.mark.parametrize("between", ["savepoint", "another writer", "an equal write", "another workflow"])
def test_content_that_must_stay_is_not_taken_for_the_workflows_own(sandbox, s3, bucket, between):
    if between == "another workflow":
        with workflow("earlier"):
            s3.put_object(Bucket=bucket, Key=KEY, Body=b"first")
    with workflow("test") if between == "savepoint" else sandbox.failing_workflow() as opened:
        s3.put_object(Bucket=bucket, Key=KEY, Body=b"first")
        if between == "another writer":
            with elsewhere():
                s3.put_object(Bucket=bucket, Key=KEY, Body=b"theirs")
        if between == "an equal write":
            time.sleep(3.1)  # S3's times have whole seconds, and amends allows for two of them
            with elsewhere():
                s3.put_object(Bucket=bucket, Key=KEY, Body=b"first")
        if between == "savepoint":
            opened.savepoint("written")
        put(s3, bucket)
        if between == "savepoint":
            opened.undo_to("written")
            opened.leave_open("1h")
    assert read_object(s3, bucket, KEY) == b"new"
    assert any("cannot be restored" in each.detail for each in sandbox.incidents())


def test_the_empty_upload_of_a_hidden_retry_is_reported(sandbox, moto, connect, bucket):
    s3 = connect("s3", tries=2)
    moto.faults.append((lambda request: request.startswith("POST"), LOSE_RESPONSE))
    with sandbox.failing_workflow():
        s3.create_multipart_upload(Bucket=bucket, Key=KEY)
    [upload], [incident] = history(s3, bucket)[1], sandbox.incidents()
    assert upload["UploadId"] in incident.detail


def test_a_dry_check_writes_nothing(s3, bucket, sandbox):
    before = prepare(s3, bucket, "Enabled", earlier=True)
    assert check_and_undo(sandbox, lambda: (put(s3, bucket), copy(s3, bucket)), lambda: history(s3, bucket)) == 1
    assert history(s3, bucket) == before
