"""Contracts for S3, DynamoDB and EC2 calls through boto3. Their handlers need botocore only when they run.

Before each call, the agent's client reads what the call is about to change. If that fails, the call is rejected. Both
the agent and the compensator therefore need these IAM actions:

- S3: `ListBucket`, `ListBucketVersions`, `ListBucketMultipartUploads`, `GetBucketVersioning`; to compare objects,
  `GetObject`, `GetObjectVersion` and `GetObjectTagging`.
- DynamoDB: `DescribeTable` and `GetItem`.
- EC2: `Describe*`.

The compensator also needs these:

- S3: `DeleteObject`, `DeleteObjectVersion`, `AbortMultipartUpload`; for a new bucket, `DeleteBucket`, `GetBucket*`,
  `GetLifecycleConfiguration`, `GetEncryptionConfiguration` and, to compare those too, the other `Get*Configuration`.
- DynamoDB: `PutItem`, `UpdateItem`, `DeleteItem`; for a new table, `DeleteTable`, `Scan`, `ListTagsOfResource`,
  `DescribeTimeToLive` and, to compare those too, `DescribeContinuousBackups` and `GetResourcePolicy`.
- EC2: `CreateTags`, `DeleteTags`, `TerminateInstances`, `StartInstances`, `StopInstances`, `DeleteSecurityGroup`,
  `RevokeSecurityGroupIngress`, `RevokeSecurityGroupEgress`, `DeleteVolume` and `ReleaseAddress`.
"""

from __future__ import annotations

from typing import Any

from amends.tools.contracts.ready_made import ContractSet

_DOCS = {
    "s3": "https://docs.aws.amazon.com/AmazonS3/latest/API",
    "dynamodb": "https://docs.aws.amazon.com/amazondynamodb/latest/APIReference",
    "ec2": "https://docs.aws.amazon.com/AWSEC2/latest/APIReference",
}
_UNDO = {
    "idempotency": "natural",
    "refused_by": [f"{__name__}.api.RefusedError"],
    "refused_for_good_by": ["amends.ChangedSince"],
}
_PATIENT = {"backoff_cap": "2m", "lease": "60s"}  # about six minutes for a resource to leave a transitional state
_SETTLING = {"settles_in": "90s"}  # botocore waits 60 seconds for a response, and a listing may omit a new resource
_SLOW = {"settles_in": "15m"}  # S3 goes on copying or assembling a large object after the connection has closed
_DELETES = {"deletes_data": True}
_BILLED = "charges for the time that it existed"


def _handlers(module: str, undo_options: dict[str, Any] | None = None, **functions: str) -> dict[str, Any]:
    """Return the entries for a module's functions, by role."""
    found: dict[str, Any] = {role: {"python": f"{__name__}.{module}:{name}"} for role, name in functions.items()}
    for role in found.keys() & {"undo", "restore"}:
        found[role] |= _UNDO | (undo_options or {})
    return found


def _object(capture: str, probe: str, undo_options: dict[str, Any]) -> dict[str, Any]:
    functions = {"capture": capture, "probe": probe, "undo": "remove_version", "verify": "is_version_removed"}
    return {
        "effect": "compensable",
        "resources": ["join('/', [input.Bucket, input.Key])"],
        "residue": "event notifications and replicas",
        "destroys_data": "captured.loses_data",
        "existed_when": "captured.existed",
        **_handlers("s3_objects", undo_options, **functions),
    }


def _items(values: str, writes: str = "", *, deletes_data: bool = True) -> dict[str, Any]:
    """Return the contract of an item write.

    Args:
        values: Selects the items and keys in the input. Its resources are their values that could be part of a key,
            because only a table's schema shows which attributes of a put are. Writes of one item always share one.
        writes: The after-image of a single put or delete.
    """
    options = {"deletes_data": deletes_data}
    entry = _handlers("dynamodb_items", options, capture="read_items", restore="restore_items")
    if writes:
        entry["capture"]["writes"] = writes
        entry |= {"idempotency": "natural", "existed_when": f"captured == {writes}"}
        entry |= _handlers("dynamodb_items", probe="find_write")
    return {
        "effect": "compensable",
        "resources": [f"{values} | [].*[] | [?S || N || B]"],
        "residue": "records in the table's stream",
        "destroys_data": "captured[?Item || Attributes]",
        **entry,
    }


def _updates(values: str) -> dict[str, Any]:
    entry = _items(values) | _handlers("dynamodb_items", verify="are_items_restored")
    entry["capture"]["writes"] = {"python": f"{__name__}.dynamodb_items:predict_items"}
    return entry


def _switch(probe: str, residue: str) -> dict[str, Any]:
    handlers = _handlers(
        "ec2_instances", _PATIENT, capture="read_states", probe=probe, undo="switch_back", verify="is_switched_back"
    )
    return {"effect": "compensable", "resources": ["input.InstanceIds"], "residue": residue, **handlers}


def _tags(capture: str) -> dict[str, Any]:
    options = {"arguments": {"changes": "captured"}}  # so that the undo can run although the outcome is unknown
    handlers = _handlers(
        "ec2_tags", options, capture=capture, probe="find_tags", undo="restore_tags", verify="are_tags_restored"
    )
    terms = {"idempotency": "natural", "resources": ["input.Resources"], "existed_when": "!captured"}
    return {"effect": "reversible", **terms, **handlers}


def _creation(module: str, capture: str, probe: str, undo: str, verify: str, **options: Any) -> dict[str, Any]:
    """Return the contract of a call that creates a resource.

    It declares no `resources`. The region is an id in every call's input, so it is undone after all later calls.
    """
    handlers = _handlers(module, _PATIENT | options, capture=capture, probe=probe, undo=undo, verify=verify)
    return {"effect": "compensable" if "residue" in options else "reversible", **handlers}


_WRITE = _object("read_history", "find_write", _DELETES)
_PART = {
    "effect": "reversible",
    "idempotency": "natural",
    **_handlers("s3_buckets", {"commutes": True}, undo="leave_to_upload"),
}
_RULES = _creation("ec2_resources", "read_rules", "find_rules", "revoke_rules", "are_rules_revoked")
_DESTRUCTION = {"effect": "irreversible", "destroys_data": True}
_CLIENT_TOKEN = {"key_argument": "ClientToken", "key_ttl": "24h"}

_OPERATIONS: dict[str, dict[str, Any]] = {
    "s3.put_object": _WRITE,
    "s3.copy_object": _WRITE | _SLOW,
    "s3.complete_multipart_upload": _WRITE | _SLOW,
    "s3.delete_object": _object("read_before_delete", "find_delete", {}),
    "s3.create_multipart_upload": _creation(
        "s3_buckets", "read_uploads", "find_upload", "abort_upload", "is_upload_aborted", **_DELETES
    ),
    "s3.upload_part": _PART,
    "s3.upload_part_copy": _PART,
    "s3.abort_multipart_upload": _PART | {"effect": "compensable", "residue": "the upload's parts stay discarded"},
    "s3.create_bucket": {"existed_when": "captured.existed"}
    | _creation("s3_buckets", "read_bucket", "find_bucket", "delete_bucket", "is_bucket_deleted", **_DELETES),
    "s3.delete_objects": _DESTRUCTION,
    "s3.delete_bucket": {"effect": "irreversible"},  # only an empty bucket can be deleted
    "dynamodb.put_item": _items("[input.Item]", "[{Item: input.Item}]"),
    "dynamodb.delete_item": _items("[input.Key]", "[{Item: input.Item}]", deletes_data=False),  # it has no Item
    "dynamodb.update_item": _updates("[input.Key]"),
    "dynamodb.batch_write_item": _items("input.RequestItems.*[].[PutRequest.Item || DeleteRequest.Key]"),
    "dynamodb.transact_write_items": _updates("input.TransactItems[].*[].[Item || Key]")
    | {"key_argument": "ClientRequestToken", "key_ttl": "10m"},
    "dynamodb.create_table": _creation(
        "dynamodb_tables", "read_table", "find_table", "delete_table", "is_table_deleted", residue=_BILLED, **_DELETES
    ),
    "dynamodb.delete_table": _DESTRUCTION,
    "ec2.run_instances": _CLIENT_TOKEN
    | _creation(
        "ec2_instances",
        "read_launched",
        "find_launched",
        "terminate",
        "is_terminated",
        done_within="30m",
        residue="charges, and volumes that are not deleted on termination",
        **_DELETES,
    ),
    "ec2.start_instances": _switch("find_start", "charges for the time that the instances ran"),
    "ec2.stop_instances": _switch("find_stop", "lost memory and instance store data, and new public addresses"),
    "ec2.terminate_instances": _DESTRUCTION | _handlers("ec2_instances", probe="find_termination"),
    "ec2.create_volume": _CLIENT_TOKEN
    | _creation(
        "ec2_resources",
        "read_volumes",
        "find_volume",
        "delete_volume",
        "is_volume_deleted",
        residue=_BILLED,
        **_DELETES,
    ),
    "ec2.create_security_group": _creation(
        "ec2_resources", "read_groups", "find_group", "delete_group", "is_group_deleted"
    ),
    "ec2.authorize_security_group_ingress": _RULES,
    "ec2.authorize_security_group_egress": _RULES,
    "ec2.allocate_address": _creation(
        "ec2_resources", "read_addresses", "find_address", "release_address", "is_address_released", residue=_BILLED
    ),
    "ec2.create_tags": _tags("read_before_create"),
    "ec2.delete_tags": _tags("read_before_delete"),
}


def _complete(name: str, entry: dict[str, Any]) -> dict[str, Any]:
    service, method = name.split(".")
    docs = f"{_DOCS[service]}/API_{method.title().replace('_', '')}.html"
    checks = {"credentials": {"python": f"{__name__}.checks:check_credentials"}}
    defaults = {"destroys_data": False, **(_SETTLING if "capture" in entry or "probe" in entry else {})}
    return {**defaults, **entry, "duplicates": "allow", "checks": checks, "docs": docs, "tested_against": "moto"}


CONTRACTS = ContractSet(
    "aws",
    {f"aws.{name}": _complete(name, entry) for name, entry in _OPERATIONS.items()},
    undo_check=f"{__name__}.checks:check_undo_credentials",
)
