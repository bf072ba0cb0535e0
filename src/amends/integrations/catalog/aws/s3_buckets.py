"""Handlers for creating an S3 bucket, and for the calls that prepare a multipart upload.

A rollback aborts an unfinished upload and deletes a new bucket. The bucket is kept if it has objects, unfinished
uploads, or a setting that a new bucket lacks, such as a policy or replication. Its ACL, ownership controls and block on
public access are not compared, because their defaults vary. Even `undo-anyway` does not empty a bucket.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from amends.integrations.catalog.aws.api import Api, RefusedError
from amends.integrations.catalog.aws.ownership import check_unused, count_lost_tries
from amends.integrations.catalog.aws.s3_contents import note_upload_tags
from amends.integrations.outgoing.boto.locations import current_sender, find_account
from amends.tools import Absent, InUse, NothingToUndo, NotUndone, Present, Step, StillThere, Undone, Unknown

_CONFIGURATIONS = {  # the request that reads each, and the error code if the bucket has none
    "a policy": ("get_bucket_policy", "NoSuchBucketPolicy"),
    "tags": ("get_bucket_tagging", "NoSuchTagSet"),
    "versioning": ("get_bucket_versioning", ""),
    "lifecycle rules": ("get_bucket_lifecycle_configuration", "NoSuchLifecycleConfiguration"),
    "CORS rules": ("get_bucket_cors", "NoSuchCORSConfiguration"),
    "a website": ("get_bucket_website", "NoSuchWebsiteConfiguration"),
    "notifications": ("get_bucket_notification_configuration", ""),
    "logging": ("get_bucket_logging", ""),
    "encryption with KMS": ("get_bucket_encryption", "ServerSideEncryptionConfigurationNotFoundError"),
    "unfinished uploads": ("list_multipart_uploads", ""),
}
_FURTHER_CONFIGURATIONS = {  # these need permissions of their own, and are skipped without them
    "replication": ("get_bucket_replication", "ReplicationConfigurationNotFoundError"),
    "acceleration": ("get_bucket_accelerate_configuration", "UnsupportedArgument"),
    "an inventory": ("list_bucket_inventory_configurations", ""),
    "metrics": ("list_bucket_metrics_configurations", ""),
    "analytics": ("list_bucket_analytics_configurations", ""),
    "intelligent tiering": ("list_bucket_intelligent_tiering_configurations", ""),
}


def read_bucket(**call: Any) -> dict[str, Any]:
    """Capture whether the bucket exists. In us-east-1, creating a bucket that you already own succeeds.

    At other providers than AWS, each account may have its own bucket names, so the account is captured too.
    """
    sender = current_sender.get()
    account = find_account(sender.client) if sender is not None and call["aws"]["endpoint"] else None
    try:
        return {"existed": _bucket_exists(call), "account": account}
    except RefusedError as error:
        if error.code != "403":
            raise
        return {"existed": True, "account": account}


def find_bucket(step: Step) -> Present | Absent:
    """Probe the creation of a bucket. Nothing shows who in the account created it."""
    if step.captured["existed"] or not _bucket_exists(_locate(step)):
        return Absent("there is no new bucket of this name")
    return Present({"Location": f"/{step.input['Bucket']}"}, origin="unclear")


def delete_bucket(step: Step) -> Undone | NothingToUndo | InUse:
    """Delete the bucket that the call created, unless it holds objects or has been configured."""
    if step.captured["existed"]:
        return NothingToUndo("the bucket existed before the call")
    api = Api("s3", _locate(step)["aws"])
    name = step.input["Bucket"]
    if in_use := check_unused(f"the bucket {name}", lambda: _list_configurations(api, step.input), may_lag=False):
        return in_use
    try:
        api.find("delete_bucket", "NoSuchBucket", Bucket=name)
    except RefusedError as error:
        if error.code == "BucketNotEmpty":
            return InUse(f"the bucket {name} holds objects, so it was kept. S3 deletes only an empty bucket")
        raise
    return Undone()


def is_bucket_deleted(step: Step) -> Undone | StillThere:
    """Verify `delete_bucket`."""
    return StillThere() if not step.captured["existed"] and _bucket_exists(_locate(step)) else Undone()


def _locate(step: Step) -> dict[str, Any]:
    return {**step.input, "aws": {**step.input["aws"], "account": step.captured.get("account")}}


def _list_configurations(api: Api, call: Mapping[str, Any]) -> list[str]:
    """Name the settings that the bucket has and that its creation did not give it."""
    found = []
    for name, (method, missing) in (_CONFIGURATIONS | _FURTHER_CONFIGURATIONS).items():
        skipped = ("AccessDenied", "MethodNotAllowed") if name in _FURTHER_CONFIGURATIONS else ()
        codes = missing or "NoSuchBucket", "NoSuchBucket", "NotImplemented", *skipped
        response = api.find(method, *codes, Bucket=call["Bucket"])
        if response is not None and _is_configured(method, response, call):
            found.append(name)
    return found


def _is_configured(method: str, response: Mapping[str, Any], call: Mapping[str, Any]) -> bool:
    match method:
        case "get_bucket_tagging":
            own = call.get("CreateBucketConfiguration", {}).get("Tags", ())
            return any(each not in own for each in response["TagSet"])
        case "get_bucket_versioning":  # Object Lock turns it on
            return "Status" in response and not call.get("ObjectLockEnabledForBucket")
        case "get_bucket_encryption":
            rules = response.get("ServerSideEncryptionConfiguration", {}).get("Rules", ())
            return any(
                "kms" in each.get("ApplyServerSideEncryptionByDefault", {}).get("SSEAlgorithm", "") for each in rules
            )
        case "list_multipart_uploads":
            return bool(response.get("Uploads"))
    return any(value not in ([], "", False) for name, value in response.items() if name != "ResponseMetadata")


def _bucket_exists(call: Mapping[str, Any]) -> bool:
    return Api("s3", call["aws"]).find("head_bucket", "404", Bucket=call["Bucket"]) is not None


def read_uploads(**call: Any) -> list[str]:
    """Capture the key's unfinished uploads before another is begun."""
    note_upload_tags(call)
    return list_uploads(**call)


def list_uploads(**call: Any) -> list[str]:
    """Capture the ids of the key's unfinished uploads."""
    api = Api("s3", call["aws"])
    is_conclusive = current_sender.get() is not None or not call["aws"]["endpoint"]  # see `read_bucket`
    missing = ["NoSuchBucket"] if is_conclusive else []
    pages = api.pages("list_multipart_uploads", *missing, Bucket=call["Bucket"], Prefix=call["Key"])
    return [each["UploadId"] for page in pages for each in page.get("Uploads", ()) if each["Key"] == call["Key"]]


def find_upload(step: Step) -> Absent | Unknown:
    """Probe the start of an upload. Nothing shows who started one."""
    if added := sorted(set(list_uploads(**step.input)) - set(step.captured)):
        return Unknown(f"the key has new uploads, which may be another writer's: {', '.join(added)}")
    return Absent("the key has no new upload")


def abort_upload(step: Step) -> NotUndone | None:
    """Abort the upload, which also discards its parts, unless it was completed or aborted."""
    upload = {"Bucket": step.input["Bucket"], "Key": step.input["Key"], "UploadId": step.output["UploadId"]}
    Api("s3", step.input["aws"]).find("abort_multipart_upload", "NoSuchUpload", **upload)
    twins = set(list_uploads(**step.input)) - set(step.captured) if count_lost_tries(step) else ()
    text = f"botocore repeated the call, so these uploads may be the call's too: {', '.join(sorted(twins))}"
    return NotUndone(f"{text}. Abort them if they are, and mark the call as undone", retryable=False) if twins else None


def is_upload_aborted(step: Step) -> Undone | StillThere:
    """Verify `abort_upload`."""
    return StillThere() if step.output["UploadId"] in list_uploads(**step.input) else Undone()


def leave_to_upload() -> NothingToUndo:
    """Do nothing, because parts are not visible and end with their upload."""
    return NothingToUndo("the parts of an upload end with it")
