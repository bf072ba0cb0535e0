"""Handlers for creating EC2 volumes, security groups and their rules, and Elastic IP addresses.

An undo removes the new resource. It opens `changed_since` instead if a field of the call's response has changed, or
others have tagged the resource or built on it:

- A security group is kept if they have added rules, used it, or named it in a group or in the latest or default version
  of a launch template.
- A volume is kept if they have attached it or taken a snapshot.
- An address is kept if they have associated it.

Of launch templates, only the latest and the default versions are checked.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Mapping
from typing import Any

from amends.integrations.catalog.aws.api import Api
from amends.integrations.catalog.aws.ownership import check_unused, count_lost_tries, list_changes, review_response
from amends.integrations.catalog.aws.visibility import DELAY_S, note_time, read_settled
from amends.integrations.outgoing.boto.locations import Finding, current_sender
from amends.tools import Absent, InUse, NothingToUndo, NotUndone, Present, Step, StillThere, Undone, Unknown

_RECENT_S = 300
_CLOCK_ERROR_S = 3_600  # AWS rejects a request whose signature is 15 minutes off
_DELETED = ("deleting", "deleted")


def read_volumes(**call: Any) -> dict[str, Any]:
    """Capture the recent volumes that the call could be confused with."""
    times = _list_similar_volumes(call)
    sender = current_sender.get()
    since = max(times.values(), default=time.time() - _CLOCK_ERROR_S) - _RECENT_S  # by AWS's clock, if possible
    image = note_time(since=since, existing=[id for id, at in times.items() if at >= since])
    if sender is not None and sender.token:
        review_response(functools.partial(_review_volume, call, image))
    return image


def _review_volume(call: Mapping[str, Any], image: Mapping[str, Any], volume: Mapping[str, Any]) -> Finding:
    """Find out whether the caller's token returned an earlier volume. EC2 does not say so."""
    is_older = _is_older_volume(image, volume)
    deadline = time.monotonic() + (0 if is_older else DELAY_S)
    while volume["State"] not in _DELETED:
        if found := _list(call, "describe_volumes", "Volumes", {"volume-id": volume["VolumeId"]}):
            if found[0]["State"] in _DELETED:
                break
            return Finding.EXISTED if is_older else Finding.OWN
        if time.monotonic() >= deadline:
            return Finding.UNDONE
        time.sleep(1)
    return Finding.UNDONE


def find_volume(step: Step) -> Absent | Unknown:
    """Probe the creation of a volume. EC2 does not show a volume's client token."""
    similar = _list_similar_volumes(step.input)
    return _find_among([id for id, at in similar.items() if at >= _read_since(step.captured)], step, "volume")


def delete_volume(step: Step) -> Undone | NothingToUndo | InUse:
    """Delete the volume that the call created, unless others use it."""
    own = step.output["VolumeId"]
    if _is_older_volume(step.captured, step.output):
        return NothingToUndo("the caller's client token returned a volume that existed before the call")
    if read_settled(step, lambda: _read_volume(step)):
        if in_use := check_unused(f"the volume {own}", lambda: _list_volume_uses(step)):
            return in_use
        Api("ec2", step.input["aws"])("delete_volume", VolumeId=own)
    return Undone()


def is_volume_deleted(step: Step) -> Undone | StillThere:
    """Verify `delete_volume`."""
    return StillThere() if not _is_older_volume(step.captured, step.output) and _read_volume(step) else Undone()


def _list_volume_uses(step: Step) -> list[str]:
    snapshots = _list(
        step.input, "describe_snapshots", "Snapshots", {"volume-id": step.output["VolumeId"]}, OwnerIds=["self"]
    )
    uses = [f"the snapshot {each['SnapshotId']}" for each in snapshots]
    for volume in _read_volume(step):
        uses += (f"an attachment to {each.get('InstanceId')}" for each in volume.get("Attachments", ()))
        uses += list_changes(volume, step.input, step.output, ("State", "CreateTime", "Attachments", "KmsKeyId"))
    return uses


def _is_older_volume(image: Mapping[str, Any], volume: Mapping[str, Any]) -> bool:
    return bool(volume["CreateTime"].timestamp() < _read_since(image) or volume["VolumeId"] in image["existing"])


def _read_since(image: Mapping[str, Any]) -> float:
    """Return the time from which a before-image lists all volumes. Release 0.4.0 recorded only the agent's time."""
    return float(image.get("since", image["at"] - _RECENT_S))


def _read_volume(step: Step) -> list[dict[str, Any]]:
    found = _list(step.input, "describe_volumes", "Volumes", {"volume-id": step.output["VolumeId"]})
    return [each for each in found if each["State"] not in _DELETED]


def _list_similar_volumes(call: Mapping[str, Any]) -> dict[str, float]:
    filters = {"availability-zone": call.get("AvailabilityZone"), "size": call.get("Size")}
    found = _list(call, "describe_volumes", "Volumes", filters)
    return {each["VolumeId"]: each["CreateTime"].timestamp() for each in found}


def read_groups(**call: Any) -> dict[str, Any]:
    """Capture the security groups that already have this name."""
    return note_time(existing=[each["GroupId"] for each in _list_namesakes(call)])


def find_group(step: Step) -> Present | Absent | Unknown:
    """Probe the creation of a security group, whose name is unique in its VPC. Nothing shows who created it."""
    added = [each for each in _list_namesakes(step.input) if each["GroupId"] not in step.captured["existing"]]
    if len(added) == 1 and added[0]["Description"] == step.input["Description"]:
        return Present({"GroupId": added[0]["GroupId"]}, origin="unclear")
    return _find_among([each["GroupId"] for each in added], step, "security group")


def delete_group(step: Step) -> Undone | InUse:
    """Delete the security group that the call created, unless others have added to it or use it."""
    own = step.output["GroupId"]
    if read_settled(step, lambda: _read_group(step)):
        if in_use := check_unused(f"the security group {own}", lambda: _list_group_uses(step)):
            return in_use
        Api("ec2", step.input["aws"])("delete_security_group", GroupId=own)
    return Undone()


def _list_group_uses(step: Step) -> list[str]:
    call = step.input
    own = step.output["GroupId"]
    uses = [tag for group in _read_group(step) for tag in list_changes(group, call, step.output)]
    uses += (f"the launch template {name}" for name in _list_templates_with(call, own))
    rules = _describe_rules({**call, "GroupId": own})
    uses += (f"the rule {each['SecurityGroupRuleId']}" for each in rules if not _is_default_rule(each))
    for group in _list(call, "describe_security_groups", "SecurityGroups", {}):
        permissions = [*group.get("IpPermissions", ()), *group.get("IpPermissionsEgress", ())]
        if any(pair.get("GroupId") == own for each in permissions for pair in each.get("UserIdGroupPairs", ())):
            uses.append(f"a reference in {group['GroupId']}")
    reservations = _list(call, "describe_instances", "Reservations", {"instance.group-id": own})
    states = {each["InstanceId"]: each["State"]["Name"] for found in reservations for each in found["Instances"]}
    uses += (f"the instance {name}" for name, state in states.items() if state not in ("shutting-down", "terminated"))
    interfaces = _list(call, "describe_network_interfaces", "NetworkInterfaces", {"group-id": own})
    apart = (each for each in interfaces if each.get("Attachment", {}).get("InstanceId") not in states)
    return [*uses, *(f"the network interface {each['NetworkInterfaceId']}" for each in apart)]


def _list_templates_with(call: Mapping[str, Any], group: str) -> list[str]:
    versions = _list(
        call, "describe_launch_template_versions", "LaunchTemplateVersions", {}, Versions=["$Latest", "$Default"]
    )
    return sorted({each["LaunchTemplateName"] for each in versions if repr(group) in repr(each["LaunchTemplateData"])})


def _is_default_rule(rule: Mapping[str, Any]) -> bool:
    """Return whether this is the rule that allows all outbound traffic, which every new group has."""
    is_open = rule.get("CidrIpv4") == "0.0.0.0/0" or rule.get("CidrIpv6") == "::/0"
    return bool(rule["IsEgress"] and rule["IpProtocol"] == "-1" and is_open)


def is_group_deleted(step: Step) -> Undone | StillThere:
    """Verify `delete_group`."""
    return StillThere() if _read_group(step) else Undone()


def _read_group(step: Step) -> list[dict[str, Any]]:
    return _list(step.input, "describe_security_groups", "SecurityGroups", {"group-id": step.output["GroupId"]})


def _list_namesakes(call: Mapping[str, Any]) -> list[dict[str, Any]]:
    filters = {"group-name": call["GroupName"], "vpc-id": call.get("VpcId")}
    found = _list(call, "describe_security_groups", "SecurityGroups", filters)
    return [each for each in found if each["GroupName"] == call["GroupName"]]  # a filter treats * as a wildcard


def read_rules(**call: Any) -> dict[str, Any]:
    """Capture the ids of a security group's rules."""
    return note_time(existing=_list_rules(call))


def find_rules(step: Step) -> Absent | Unknown:
    """Probe the authorization of rules. Nothing shows who added a rule."""
    return _find_among(_list_rules(step.input), step, "rule")


def revoke_rules(step: Step) -> Undone | InUse:
    """Revoke the rules that the call added, unless others have modified one."""
    added = step.output["SecurityGroupRules"]
    if left := read_settled(step, lambda: _list_own_rules(step), lambda found: len(found) == len(added)):
        group = added[0]["GroupId"]
        if in_use := check_unused(f"the security group {group}", lambda: _list_rule_changes(step, left)):
            return in_use
        method = "revoke_security_group_egress" if added[0]["IsEgress"] else "revoke_security_group_ingress"
        Api("ec2", step.input["aws"])(method, GroupId=group, SecurityGroupRuleIds=left)
    return Undone()


def _list_rule_changes(step: Step, ids: list[str]) -> list[str]:
    added = {each["SecurityGroupRuleId"]: each for each in step.output["SecurityGroupRules"]}
    changes: list[str] = []
    for rule in _describe_rules(step.input):
        if (name := rule["SecurityGroupRuleId"]) in ids:
            found = list_changes(rule, step.input, {"Description": "", **added[name]})
            changes += (f"{each} of the rule {name}" for each in found)
    return changes


def are_rules_revoked(step: Step) -> Undone | StillThere:
    """Verify `revoke_rules`."""
    return StillThere() if _list_own_rules(step) else Undone()


def _list_own_rules(step: Step) -> list[str]:
    own = {each["SecurityGroupRuleId"] for each in step.output["SecurityGroupRules"]} - set(step.captured["existing"])
    return [each for each in _list_rules(step.input) if each in own]


def _list_rules(call: Mapping[str, Any]) -> list[str]:
    return [each["SecurityGroupRuleId"] for each in _describe_rules(call)]


def _describe_rules(call: Mapping[str, Any]) -> list[dict[str, Any]]:
    groups = [call["GroupId"]] if "GroupId" in call else [each["GroupId"] for each in _list_namesakes(call)]
    listings = (_list(call, "describe_security_group_rules", "SecurityGroupRules", {"group-id": id}) for id in groups)
    return [each for listing in listings for each in listing]


def read_addresses(**call: Any) -> dict[str, Any]:
    """Capture the addresses that are already allocated."""
    return note_time(existing=list(_list_addresses(call)))


def find_address(step: Step) -> Absent | Unknown:
    """Probe an allocation. Nothing shows who allocated an address."""
    return _find_among(list(_list_addresses(step.input)), step, "address")


def release_address(step: Step) -> Undone | NotUndone | InUse:
    """Release the address that the call allocated, unless it is in use."""
    own = step.output["AllocationId"]
    addresses = read_settled(step, lambda: _list_addresses(step.input), lambda found: own in found)
    if own in addresses:
        if in_use := check_unused(f"the address {own}", lambda: _list_address_uses(step)):
            return in_use
        zone = {name: value for name, value in addresses[own].items() if name == "NetworkBorderGroup" and value}
        Api("ec2", step.input["aws"])("release_address", AllocationId=own, **zone)
    if others := _list_possible_twins(step, addresses):
        return NotUndone(
            f"{own} was released, but botocore had repeated the request, and an earlier try may have allocated one of "
            f"these: {', '.join(others)}. Release it if it is unused",
            retryable=False,
        )
    return Undone()


def is_address_released(step: Step) -> Undone | StillThere:
    """Verify `release_address`."""
    addresses = _list_addresses(step.input)
    return (
        StillThere() if step.output["AllocationId"] in addresses or _list_possible_twins(step, addresses) else Undone()
    )


def _list_address_uses(step: Step) -> list[str]:
    address = _list_addresses(step.input).get(step.output["AllocationId"], {})
    uses = ["an association"] if address.get("AssociationId") else []  # in a default VPC, a release would end it
    return uses + list_changes(address, step.input, step.output) if address else []


def _list_possible_twins(step: Step, addresses: Mapping[str, Any]) -> list[str]:
    if not count_lost_tries(step):
        return []
    return sorted(addresses.keys() - {step.output["AllocationId"], *step.captured["existing"]})


def _list_addresses(call: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
    found = Api("ec2", call["aws"])("describe_addresses")["Addresses"]
    return {each["AllocationId"]: each for each in found if each.get("AllocationId")}


def _list(
    call: Mapping[str, Any], method: str, field: str, filters: Mapping[str, Any], **more: Any
) -> list[dict[str, Any]]:
    given = [{"Name": name, "Values": [str(value)]} for name, value in filters.items() if value is not None]
    return [each for page in Api("ec2", call["aws"]).pages(method, Filters=given, **more) for each in page[field]]


def _find_among(ids: list[str], step: Step, noun: str) -> Absent | Unknown:
    if added := sorted(set(ids) - set(step.captured["existing"])):
        return Unknown(f"the call may have created one of these, but so may another caller: {', '.join(added)}")
    return Absent(f"there is no new {noun}")
