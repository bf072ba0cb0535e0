"""Handlers for creating a DynamoDB table.

The undo deletes the table. It opens `changed_since` instead if a setting in the call's response has changed, or the
table has items, or new indexes, tags, streams, replicas, an expiry attribute, point-in-time recovery or a policy.

It does not compare warm throughput, which DynamoDB also raises, on-demand backups, Kinesis destinations, Contributor
Insights, auto scaling, edits of a policy that the call set, or settings that the call's response omitted.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from amends.integrations.catalog.aws.api import Api
from amends.integrations.catalog.aws.ownership import check_unused, list_foreign_tags
from amends.integrations.catalog.comparison import find_changes
from amends.tools import Absent, AlreadyUndone, InUse, Present, Step, StillThere, Undone, Unknown

_MAY_BE_ELSEWHERE = "it is missing, or these credentials belong to another account"
_INDEXES = ("GlobalSecondaryIndexes", "VectorIndexes")
_CHANGES_BY_ITSELF = (
    *("TableStatus", "CreationDateTime", "ItemCount", "TableSizeBytes", "WarmThroughput", "SSEDescription.Status"),
    *("AttributeDefinitions", "LocalSecondaryIndexes", "LatestStreamArn", "LatestStreamLabel", *_INDEXES),
    *("IndexStatus", "IndexSizeBytes", "Backfilling"),
    *("ProvisionedThroughput.NumberOfDecreasesToday", "BillingModeSummary.LastUpdateToPayPerRequestDateTime"),
)


def read_table(**call: Any) -> dict[str, bool]:
    """Capture whether a table of this name exists."""
    return {"existed": _describe(call) is not None}


def find_table(step: Step) -> Present | Absent | Unknown:
    """Probe the creation of a table. Nothing shows who created it."""
    if step.captured["existed"]:
        return Absent("a table of this name existed before the call")
    if (table := _describe(step.input)) is not None:
        return Present({"TableDescription": table}, origin="unclear")
    if step.input["aws"]["account"] is None:
        return Unknown("there is no table of this name, but these credentials may be another account's")
    return Absent("there is no table of this name")


def delete_table(step: Step) -> Undone | AlreadyUndone | InUse:
    """Delete the table that the call created, unless it holds items or has been extended."""
    if not _is_there(step):
        if step.input["aws"]["account"] is None:
            return check_unused("the table", lambda: [_MAY_BE_ELSEWHERE], may_lag=False) or AlreadyUndone()
        return AlreadyUndone("the table no longer exists")
    api = Api("dynamodb", step.input["aws"])
    name = step.input["TableName"]
    if in_use := check_unused(f"the table {name}", lambda: _list_uses(api, step.input, step.output), may_lag=False):
        return in_use
    api("delete_table", TableName=name)
    return Undone()


def is_table_deleted(step: Step) -> Undone | StillThere:
    """Verify `delete_table`."""
    return StillThere() if _is_there(step) else Undone()


def _list_uses(api: Api, call: Mapping[str, Any], created: Mapping[str, Any]) -> list[str]:
    table = _describe(call) or {}
    if table.get("TableStatus") == "CREATING":  # it cannot be read or changed yet
        return []
    name = {"TableName": call["TableName"]}
    indexes = _read_indexes(table)
    streams = [source.get("StreamSpecification", {}).get("StreamEnabled", False) for source in (table, call)]
    # Emulators such as DynamoDB Local have no tags.
    tags = api.find("list_tags_of_resource", "UnknownOperationException", ResourceArn=table["TableArn"]) or {}
    backups = api.read_if_allowed("describe_continuous_backups", **name).get("ContinuousBackupsDescription", {})
    recovery = backups.get("PointInTimeRecoveryDescription", {})
    policy = api.read_if_allowed("get_resource_policy", "PolicyNotFoundException", ResourceArn=table["TableArn"])
    uses = {
        "it holds items": api("scan", **name, Limit=1, Select="COUNT", ConsistentRead=True)["Count"],
        "it has a new index": indexes.keys() - _read_indexes(call).keys(),
        "it has a new stream": streams[0] > streams[1],
        "it has point-in-time recovery": recovery.get("PointInTimeRecoveryStatus") == "ENABLED",
        "it has a new policy": "Policy" in policy and "ResourcePolicy" not in call,
        "it has replicas": table.get("Replicas"),
        "it has an expiry attribute": api("describe_time_to_live", **name)["TimeToLiveDescription"].get(
            "AttributeName"
        ),
    }
    changed = [f"a new {path}" for path in find_changes(created["TableDescription"], table, _CHANGES_BY_ITSELF)]
    for index, made in _read_indexes(created["TableDescription"]).items():
        if find_changes(made, indexes.get(index, {}), _CHANGES_BY_ITSELF):
            changed.append(f"a change of the index {index}")
    return [text for text, is_so in uses.items() if is_so] + changed + list_foreign_tags(tags, {}, call)


def _read_indexes(table: Mapping[str, Any]) -> dict[str, Any]:
    return {each["IndexName"]: each for kind in _INDEXES for each in table.get(kind, ())}


def _is_there(step: Step) -> bool:
    """Return whether the call's own table exists, and not a later one of the same name."""
    table = _describe(step.input)
    created = step.output["TableDescription"]
    identity = "TableId" if "TableId" in created else "CreationDateTime"
    return table is not None and table["TableStatus"] != "DELETING" and table.get(identity) == created.get(identity)


def _describe(call: Mapping[str, Any]) -> dict[str, Any] | None:
    api = Api("dynamodb", call["aws"])
    found = api.find("describe_table", "ResourceNotFoundException", TableName=call["TableName"])
    return None if found is None else dict(found["Table"])
