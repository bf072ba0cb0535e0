"""Handlers for launching, starting, stopping and terminating EC2 instances.

The undo of a launch terminates the instances, and waits until that has finished. It opens `changed_since` instead if
a field of the launch's response has changed, other than those that EC2 changes by itself, or others have stopped or
tagged an instance, or given it a role, volume, address, network interface or route, or modified or tagged one of its
volumes. Auto Scaling leaves a tag.

The undo of a start or stop switches back the instances whose state the call changed. It opens that incident if others
have made the same change again, reverted one that followed the workflow's own launch, start or stop, or terminated an
instance that is to be started. Because EC2 does not show who made a change, a workflow that both starts and stops an
instance needs a note: the first undo marks the instance with the tag `amends:switched-back`, and the last one removes
it.

After a lost response, a launch is found by the client token that amends sent. For any other EC2 call that may have
taken effect, and for a launch with your own token, an operator decides.

The undo of a launch does not compare target groups, the attributes that `DescribeInstances` omits, or an instance's
host, partition, licenses and secondary interfaces. Of network interfaces, only additional ones and their addresses
count. Of volumes, it misses snapshots, `DeleteOnTermination`, a replaced root volume, and tags if the launch used a
template.
"""

from __future__ import annotations

import functools
from collections.abc import Iterable, Mapping
from typing import Any

from amends.integrations.catalog.aws.api import Api, RefusedError
from amends.integrations.catalog.aws.ec2_changes import (
    follows_own_switch,
    is_switched_by_others,
    leave_note,
    list_additions,
    remember_switch,
)
from amends.integrations.catalog.aws.ownership import (
    check_unused,
    count_lost_tries,
    find_response_time,
    review_response,
)
from amends.integrations.catalog.aws.visibility import note_time, read_settled
from amends.integrations.outgoing.boto.locations import Finding, current_sender
from amends.integrations.outgoing.boto.origins import read_time
from amends.tools import Absent, Accepted, InUse, Present, Step, StillThere, Undone, Unknown, current_step

_ON = ("pending", "running")
_OFF = ("stopping", "stopped")
_GONE = ("shutting-down", "terminated")
_FILTER_VALUES_MAX = 200
_FOLLOWING = "following"  # beside the instances' states in a before-image: see `follows_own_switch`


def read_launched(**call: Any) -> dict[str, Any]:
    """Capture the instances that the caller's own token has launched before. EC2 would return them again."""
    api = Api("ec2", call["aws"])
    sender = current_sender.get()
    token = "" if sender is None else sender.token
    states = _index_states(_list_by_token(api, call, token) if token else [])
    review_response(functools.partial(_review_launch, states))
    return note_time(existing=list(states), is_token_shared=bool(token))


def _review_launch(earlier: Mapping[str, str], response: Mapping[str, Any]) -> Finding:
    """Find out whether the caller's token returned earlier instances. EC2 then reports their current state."""
    returned = _index_states(response["Instances"])
    replayed = {name: state for name, state in earlier.items() if name in returned}
    if _select(returned, _GONE) or _select(replayed, _GONE):
        return Finding.UNDONE
    remember_switch(returned.keys() - replayed.keys(), read_time(response))
    return Finding.EXISTED if replayed else Finding.OWN


def find_launched(step: Step) -> Present | Absent:
    """Probe a launch by its client token. Another call may have sent a token that the caller chose."""
    found = _list_by_token(Api("ec2", step.input["aws"]), step.input, step.key)
    new = [each for each in found if each["InstanceId"] not in step.captured["existing"]]
    if new:
        is_shared = step.captured.get("is_token_shared", not step.key.startswith("amends-"))
        return Present(
            {"Instances": new}, evidence=f"the client token is {step.key}", origin="unclear" if is_shared else "own"
        )
    if found and not _select(_index_states(found), _GONE):
        return Present({"Instances": found}, origin="existed")
    return Absent("no new instance has the call's client token")


def terminate(step: Step) -> Undone | Accepted | InUse:
    """Terminate the instances that the call launched. Their security groups stay in use until that has finished."""
    api = Api("ec2", step.input["aws"])
    ids = _list_launched(step)
    states = read_settled(step, lambda: _read_states(api, ids), lambda found: len(found) == len(ids))
    alive = _select(states, _ON + _OFF)

    def list_uses() -> list[str]:
        return [use for instance in _describe(api, alive) for use in list_additions(api, step, instance)]

    if in_use := check_unused("the launch", list_uses):
        return in_use
    for instance in alive:  # one by one, because a request for several can partly fail
        api("terminate_instances", InstanceIds=[instance])
    return Undone() if isinstance(is_terminated(step), Undone) else Accepted("the instances are shutting down")


def is_terminated(step: Step) -> Undone | StillThere:
    """Verify `terminate`. EC2 stops listing an instance some time after its termination."""
    states = _read_states(Api("ec2", step.input["aws"]), _list_launched(step))
    left = [f"{instance} is {state}" for instance, state in states.items() if state != "terminated"]
    return StillThere(", ".join(left)) if left else Undone()


def read_states(**call: Any) -> dict[str, Any]:
    """Capture the state of each instance that the call names."""
    instances = _describe(Api("ec2", call["aws"]), call["InstanceIds"])
    review_response(functools.partial(_review_switch, _index_states(instances)))
    following = [each["InstanceId"] for each in instances if follows_own_switch(each)]
    return {**_index_states(instances), **({_FOLLOWING: following} if following else {})}


def _review_switch(states: Mapping[str, str], response: Mapping[str, Any]) -> Finding:
    """Find out whether a start or stop changed anything. The response of a retry shows the state after a lost try."""
    reported, before = _read_previous_states(response)
    if not (switched := {*_select(reported, before), *_select(states, before)}):
        return Finding.EXISTED
    remember_switch(switched, read_time(response))
    return Finding.OWN


def find_start(step: Step) -> Present | Absent | Unknown:
    """Probe a start."""
    return _find_change(step, "StartingInstances", _ON)


def find_stop(step: Step) -> Present | Absent | Unknown:
    """Probe a stop."""
    return _find_change(step, "StoppingInstances", _OFF)


def find_termination(step: Step) -> Present | Absent | Unknown:
    """Probe a termination."""
    states = _read_states(Api("ec2", step.input["aws"]), step.input["InstanceIds"])
    if _select(states, _GONE):
        return Present({"TerminatingInstances": [{"InstanceId": each} for each in _select(states, _GONE)]})
    is_complete = states.keys() == set(step.input["InstanceIds"])
    return Absent("no instance is terminated") if is_complete else Unknown("EC2 does not list all the instances")


def switch_back(step: Step) -> Undone | InUse:
    """Stop the instances that the call started, or start those that it stopped, unless others have done so since."""
    api = Api("ec2", step.input["aws"])
    ids, wanted = _list_switched(step)
    states = _read_states(api, ids)
    at = find_response_time(step)
    alive = _select(states, _ON + _OFF)
    if changing := _select(states, ("stopping",) if wanted is _ON else ("pending",)):
        raise RefusedError(f"{', '.join(changing)} must first finish changing state")

    def list_changes() -> list[str]:
        gone = sorted(set(ids) - set(alive)) if wanted is _ON else []
        due = (each for each in _describe(api, alive) if each["State"]["Name"] not in wanted)
        again = (each["InstanceId"] for each in due if at and is_switched_by_others(step, each, at))
        verb = "stopped" if wanted is _ON else "started"
        return [*(f"{each} was terminated" for each in gone), *(f"{each} was {verb} again" for each in again)]

    if in_use := check_unused("each instance", list_changes):
        return in_use
    if alive:  # also those that look as they did before, because the listing may lag
        response = api("start_instances" if wanted is _ON else "stop_instances", InstanceIds=alive)
        following = step.captured.get(_FOLLOWING, ())
        # The undo of the workflow's earlier launch, start or stop would take such a change for this undo's.
        reverted = [each for each in _select(_read_previous_states(response)[0], wanted) if each in following]
        uses = [f"{each} was {'started' if wanted is _ON else 'stopped'} by someone else" for each in reverted]
        if in_use := check_unused("an instance", lambda: uses, may_lag=False):
            return in_use
        leave_note(api, step, _describe(api, alive), following, read_time(response))
    return Undone()


def is_switched_back(step: Step) -> Undone | StillThere:
    """Verify `switch_back`."""
    ids, wanted = _list_switched(step)
    states = _read_states(Api("ec2", step.input["aws"]), ids)
    is_final = wanted is _OFF or current_step().reported_done  # a terminated instance cannot be started
    left = _select(states, _OFF if wanted is _ON else _ON) if is_final else set(ids) - set(_select(states, _ON))
    return StillThere(", ".join(sorted(left))) if left else Undone()


def _list_switched(step: Step) -> tuple[list[str], tuple[str, ...]]:
    """Return the instances whose state the call changed, and the states that they had."""
    states, before = _read_previous_states(step.output)
    if count_lost_tries(step):  # the response describes the state after a lost try
        states |= _list_captured_states(step)
    return _select(states, before), before


def _read_previous_states(response: Mapping[str, Any]) -> tuple[dict[str, str], tuple[str, ...]]:
    """Return each instance's state before a start or stop, and the states that such a call changes."""
    is_stop = "StoppingInstances" in response
    changes, before = (response["StoppingInstances"], _ON) if is_stop else (response["StartingInstances"], _OFF)
    return {each["InstanceId"]: each["PreviousState"]["Name"] for each in changes}, before


def _list_captured_states(step: Step) -> dict[str, str]:
    return {name: state for name, state in step.captured.items() if name != _FOLLOWING}


def _find_change(step: Step, field: str, target: tuple[str, ...]) -> Present | Absent | Unknown:
    """Probe a start or stop. Nothing shows who changed an instance's state."""
    before = _list_captured_states(step)
    ids = step.input["InstanceIds"]
    if before.keys() != set(ids):
        return Unknown("EC2 did not list all the instances before the call")
    output = {field: [{"InstanceId": each, "PreviousState": {"Name": before[each]}} for each in before]}
    now = _read_states(Api("ec2", step.input["aws"]), ids)
    if len(_select(now, target)) == len(before):
        return Present(output, origin="existed" if len(_select(before, target)) == len(before) else "unclear")
    return Absent("no instance has changed state") if now == before else Unknown("only some instances have changed")


def _list_launched(step: Step) -> list[str]:
    ids = (each["InstanceId"] for each in step.output["Instances"])
    return [each for each in ids if each not in step.captured["existing"]]


def _list_by_token(api: Api, call: Mapping[str, Any], token: str) -> list[dict[str, Any]]:
    """List by image and compare the tokens here, because not every implementation of EC2 can filter by token."""
    image = call.get("ImageId", "")
    filters = [{"Name": "image-id", "Values": [image]}] if image.startswith("ami-") else []
    return [each for each in _list_instances(api, filters) if each.get("ClientToken") == token]


def _read_states(api: Api, ids: list[str]) -> dict[str, str]:
    return _index_states(_describe(api, ids))


def _index_states(instances: Iterable[Mapping[str, Any]]) -> dict[str, str]:
    return {each["InstanceId"]: each["State"]["Name"] for each in instances}


def _describe(api: Api, ids: list[str]) -> list[dict[str, Any]]:
    """Return those of the instances that EC2 lists. With a filter, an unknown id does not fail the request."""
    chunks = (ids[at : at + _FILTER_VALUES_MAX] for at in range(0, len(ids), _FILTER_VALUES_MAX))
    return [each for chunk in chunks for each in _list_instances(api, [{"Name": "instance-id", "Values": chunk}])]


def _list_instances(api: Api, filters: list[dict[str, Any]]) -> Iterable[dict[str, Any]]:
    pages = api.pages("describe_instances", Filters=filters)
    return (each for page in pages for reservation in page["Reservations"] for each in reservation["Instances"])


def _select(states: Mapping[str, str], wanted: tuple[str, ...]) -> list[str]:
    return [instance for instance, state in states.items() if state in wanted]
