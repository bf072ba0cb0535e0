"""The EC2 contracts against moto: each call is made, rolled back, and the region compared."""

import itertools
import time

import pytest
from botocore.exceptions import ConnectionClosedError
from moto.core import DEFAULT_ACCOUNT_ID
from moto.ec2.models import ec2_backends
from tests.support.aws_checks import elsewhere, force, incident_kinds
from tests.support.moto_server import LOSE_REQUEST, LOSE_RESPONSE
from werkzeug.wrappers import Response

from amends.integrations.catalog.aws import ec2_resources
from amends.integrations.gate import Gate, GateRejected
from amends.producers import workflow
from amends.tools.errors import Rejected

REGION = "eu-west-1"  # not the compensator's default
LAUNCH = {"ImageId": "ami-12345678", "MinCount": 2, "MaxCount": 2}
PORTS = itertools.count(1000)

pytestmark = [pytest.mark.filterwarnings("ignore:Could not find AMI"), pytest.mark.sampled]


@pytest.fixture(autouse=True)
def _empty_region(moto):
    """Remove what earlier tests have left, which every listing of the region would have to include."""
    ec2_backends[DEFAULT_ACCOUNT_ID][REGION].reset()


@pytest.fixture
def ec2(connect):
    return connect("ec2", region_name=REGION)


@pytest.fixture
def instances(ec2):
    """One running and one stopped instance."""
    with elsewhere():
        tags = [{"ResourceType": "instance", "Tags": [{"Key": "team", "Value": "a"}, {"Key": "keep", "Value": ""}]}]
        ids = [each["InstanceId"] for each in ec2.run_instances(**LAUNCH, TagSpecifications=tags)["Instances"]]
        ec2.stop_instances(InstanceIds=ids[1:])
    return ids


def region(ec2):
    found = (each for group in ec2.describe_instances()["Reservations"] for each in group["Instances"])
    live = [each for each in found if each["State"]["Name"] != "terminated"]
    return {
        "instances": {
            e["InstanceId"]: (e["State"]["Name"], {t["Key"]: t["Value"] for t in e.get("Tags", ())}) for e in live
        },
        "volumes": {each["VolumeId"] for each in ec2.describe_volumes()["Volumes"] if not each["Attachments"]},
        "groups": {each["GroupId"] for each in ec2.describe_security_groups()["SecurityGroups"]},
        "rules": {each["SecurityGroupRuleId"] for each in ec2.describe_security_group_rules()["SecurityGroupRules"]},
        "addresses": {each["AllocationId"] for each in ec2.describe_addresses()["Addresses"]},
    }


def new_rule(ec2):
    group, port = ec2.describe_security_groups()["SecurityGroups"][0]["GroupId"], next(PORTS)
    rule = {"IpProtocol": "tcp", "FromPort": port, "ToPort": port, "IpRanges": [{"CidrIp": "10.0.0.0/8"}]}
    return {"GroupId": group, "IpPermissions": [rule]}


CALLS = {
    "RunInstances": lambda ec2, ids: ec2.run_instances(**LAUNCH),
    "CreateSecurityGroup": lambda ec2, ids: ec2.create_security_group(GroupName=ids[0], Description="web"),
    "StartInstances": lambda ec2, ids: ec2.start_instances(InstanceIds=ids),
    "StopInstances": lambda ec2, ids: ec2.stop_instances(InstanceIds=ids),
    "CreateTags": lambda ec2, ids: ec2.create_tags(
        Resources=ids, Tags=[{"Key": "team", "Value": "b"}, {"Key": "new", "Value": "c"}]
    ),
    "DeleteTags": lambda ec2, ids: ec2.delete_tags(
        Resources=ids, Tags=[{"Key": "team"}, {"Key": "keep", "Value": "x"}]
    ),
    "AuthorizeSecurityGroupIngress": lambda ec2, ids: ec2.authorize_security_group_ingress(**new_rule(ec2)),
    "AuthorizeSecurityGroupEgress": lambda ec2, ids: ec2.authorize_security_group_egress(**new_rule(ec2)),
    "CreateVolume": lambda ec2, ids: ec2.create_volume(AvailabilityZone=f"{REGION}a", Size=3),
    "AllocateAddress": lambda ec2, ids: ec2.allocate_address(Domain="vpc"),
}
# Nothing shows which call created these.
ANONYMOUS = ("CreateVolume", "AllocateAddress", "AuthorizeSecurityGroupIngress", "AuthorizeSecurityGroupEgress")


@pytest.mark.parametrize("action", CALLS)
def test_a_call_is_undone(sandbox, ec2, instances, action):
    before = region(ec2)
    with sandbox.failing_workflow():
        CALLS[action](ec2, instances)
        assert region(ec2) != before
    assert (region(ec2), sandbox.phase()) == (before, "COMPENSATED")


@pytest.mark.parametrize("action", CALLS)
@pytest.mark.parametrize("fault", [LOSE_RESPONSE, LOSE_REQUEST])
def test_a_call_without_a_response_is_probed(sandbox, moto, ec2, instances, action, fault):
    before = region(ec2)
    moto.faults.append((f"Action={action}", fault))
    with sandbox.failing_workflow(), pytest.raises(ConnectionClosedError):
        CALLS[action](ec2, instances)
    if action in ANONYMOUS and fault == LOSE_RESPONSE:
        assert (region(ec2) != before, incident_kinds(sandbox)) == (True, ["unknown"])
    else:
        if action != "RunInstances" and fault == LOSE_RESPONSE:  # another caller may have done the same
            assert (region(ec2) != before, incident_kinds(sandbox)) == (True, ["undo_withheld"])
            force(sandbox)
        assert (region(ec2), sandbox.phase()) == (before, "COMPENSATED")


@pytest.mark.parametrize("action", CALLS)
def test_the_gates_dry_run_passes_and_changes_nothing(sandbox, ec2, instances, action):
    before, gate = region(ec2), Gate(checks={"never": lambda: "no"}, within="2m")
    with pytest.raises(GateRejected) as rejected, workflow("test", gate=gate):
        CALLS[action](ec2, instances)
    assert (region(ec2), list(rejected.value.failures)) == (before, ["never"])


def test_resources_are_undone_before_what_they_use(sandbox, connect, ec2, name):
    before, resource = region(ec2), connect("ec2", resource=True, region_name=REGION)
    with sandbox.failing_workflow():
        group = resource.create_security_group(GroupName=name, Description="web")
        instance, _ = resource.create_instances(**LAUNCH, SecurityGroupIds=[group.id])
        instance.create_tags(Tags=[{"Key": "Name", "Value": "web"}])
        instance.stop()
    assert (region(ec2), sandbox.undone()[-2:]) == (before, ["aws.ec2.run_instances", "aws.ec2.create_security_group"])


def set_team(ec2, ids, value):
    if value is None:
        ec2.delete_tags(Resources=ids, Tags=[{"Key": "team"}])
    else:
        ec2.create_tags(Resources=ids, Tags=[{"Key": "team", "Value": value}])


@pytest.mark.parametrize(("first", "second"), [("b", "c"), ("b", "a"), ("b", None), (None, "c")])
def test_a_tag_that_someone_put_back_is_restored_only_by_force(sandbox, ec2, instances, first, second):
    before = region(ec2)
    with sandbox.failing_workflow():
        set_team(ec2, instances, first)
        set_team(ec2, instances, second)
        with elsewhere():
            set_team(ec2, instances[1:], first)
        theirs = region(ec2)
    assert (region(ec2), incident_kinds(sandbox)) == (theirs, ["changed_since"])
    force(sandbox)
    assert (region(ec2), sandbox.phase()) == (before, "COMPENSATED")


def test_a_new_instance_is_kept_if_someone_has_put_back_the_tag_of_its_launch(sandbox, ec2):
    tags = [{"ResourceType": "instance", "Tags": [{"Key": "team", "Value": "a"}]}]
    with sandbox.failing_workflow():
        instance = launch(ec2, TagSpecifications=tags)
        set_team(ec2, [instance], "b")
        with elsewhere():
            set_team(ec2, [instance], "a")
    assert region(ec2)["instances"][instance] == ("running", {"team": "a"})
    assert incident_kinds(sandbox) == ["changed_since"]


def test_a_single_tag_call_that_someone_has_reverted_opens_no_incident(sandbox, ec2, instances):
    before = region(ec2)
    with sandbox.failing_workflow():
        set_team(ec2, instances, "b")
        with elsewhere():
            set_team(ec2, instances, "a")
    assert (region(ec2), sandbox.phase()) == (before, "COMPENSATED")


@pytest.mark.parametrize("fault", [LOSE_REQUEST, LOSE_RESPONSE, "refusal"])
def test_an_undo_does_not_take_the_tags_that_it_restored_for_another_writers(sandbox, moto, ec2, instances, fault):
    denied = "<Response><Errors><Error><Code>UnauthorizedOperation</Code></Error></Errors></Response>"
    before = region(ec2)
    with sandbox.failing_workflow():
        for value in ("b", "b", "c"):
            set_team(ec2, instances, value)
        action = Response(denied, status=403) if fault == "refusal" else fault
        moto.faults.append((lambda sent: "CreateTags" in sent and instances[1] in sent, action))
    assert (region(ec2), sandbox.phase()) == (before, "COMPENSATED")


def test_a_tag_that_changed_since_is_kept(sandbox, ec2, instances):
    with sandbox.failing_workflow():
        CALLS["CreateTags"](ec2, instances)
        with elsewhere():
            ec2.create_tags(Resources=instances, Tags=[{"Key": "team", "Value": "later"}])
        later = region(ec2)
    assert (region(ec2), incident_kinds(sandbox)) == (later, ["changed_since"])
    assert "The call's value is still in 'new' of" in sandbox.incidents()[0].detail


def test_an_address_that_is_in_use_is_kept(sandbox, ec2, instances):
    with sandbox.failing_workflow():
        address = ec2.allocate_address(Domain="vpc")["AllocationId"]
        with elsewhere():
            ec2.associate_address(AllocationId=address, InstanceId=instances[0])
    assert (address in region(ec2)["addresses"], incident_kinds(sandbox)) == (True, ["changed_since"])


def test_an_address_from_a_hidden_retry_is_reported(sandbox, moto, connect, ec2):
    before = region(ec2)["addresses"]
    moto.faults.append(("Action=AllocateAddress", LOSE_RESPONSE))
    with sandbox.failing_workflow():
        connect("ec2", tries=2, region_name=REGION).allocate_address(Domain="vpc")
    [left] = region(ec2)["addresses"] - before
    assert left in sandbox.incidents()[0].detail


def test_a_stop_whose_retry_saw_a_stopped_instance_is_undone(sandbox, moto, connect, ec2, instances):
    before = region(ec2)
    moto.faults.append(("Action=StopInstances", LOSE_RESPONSE))
    with sandbox.failing_workflow():
        connect("ec2", tries=2, region_name=REGION).stop_instances(InstanceIds=instances)
    assert region(ec2) == before


def test_the_callers_token_is_kept_and_its_earlier_instances_too(sandbox, moto, ec2, name):
    with elsewhere():
        ec2.run_instances(**LAUNCH, ClientToken=name)
    before = region(ec2)
    moto.requests.clear()
    moto.faults.append(("Action=RunInstances", LOSE_RESPONSE))
    with sandbox.failing_workflow(), pytest.raises(ConnectionClosedError):
        ec2.run_instances(**LAUNCH, ClientToken=name)  # moto launches again, where EC2 would not
    assert [f"ClientToken={name}" in each for each in moto.requests if "RunInstances" in each] == [True]
    assert (region(ec2) != before, incident_kinds(sandbox)) == (True, ["undo_withheld"])  # others may use the token
    force(sandbox)
    assert (region(ec2), sandbox.undone()) == (before, ["aws.ec2.run_instances"])


def test_a_termination_is_irreversible(sandbox, moto, ec2, instances):
    moto.faults.append(("Action=TerminateInstances", LOSE_RESPONSE))
    with sandbox.failing_workflow(), pytest.raises(ConnectionClosedError):
        ec2.terminate_instances(InstanceIds=instances)
    assert incident_kinds(sandbox) == ["irreversible"]


def launch(ec2, **options):
    return ec2.run_instances(**{**LAUNCH, "MinCount": 1, "MaxCount": 1}, **options)["Instances"][0]["InstanceId"]


def create_volume(ec2, **options):
    return ec2.create_volume(AvailabilityZone=f"{REGION}a", Size=3, **options)["VolumeId"]


def create_group(ec2, **options):
    return ec2.create_security_group(GroupName=f"g{next(PORTS)}", Description="web", **options)["GroupId"]


def allocate(ec2, **options):
    return ec2.allocate_address(Domain="vpc", **options)["AllocationId"]


def tag(ec2, resource):
    ec2.create_tags(Resources=[resource], Tags=[{"Key": "owner", "Value": "b"}])


def refer_to(ec2, group):
    rule = {"IpProtocol": "tcp", "FromPort": 1, "ToPort": 1, "UserIdGroupPairs": [{"GroupId": group}]}
    ec2.authorize_security_group_ingress(GroupId=create_group(ec2), IpPermissions=[rule])


USES = {
    "a volume on an instance": (
        launch,
        lambda ec2, own: ec2.attach_volume(InstanceId=own, VolumeId=create_volume(ec2), Device="/dev/sdf"),
    ),
    "an address on an instance": (
        launch,
        lambda ec2, own: ec2.associate_address(InstanceId=own, AllocationId=allocate(ec2)),
    ),
    "a stop of an instance": (launch, lambda ec2, own: ec2.stop_instances(InstanceIds=[own])),
    "a tag on an instance": (launch, tag),
    "another group of an instance": (
        launch,
        lambda ec2, own: ec2.modify_instance_attribute(InstanceId=own, Groups=[create_group(ec2)]),
    ),
    "another field of an instance": (
        launch,
        lambda ec2, own: ec2.modify_instance_attribute(InstanceId=own, SourceDestCheck={"Value": False}),
    ),
    "a route through an instance": (
        launch,
        lambda ec2, own: ec2.create_route(
            RouteTableId=ec2.describe_route_tables()["RouteTables"][0]["RouteTableId"],
            DestinationCidrBlock="0.0.0.0/0",
            InstanceId=own,
        ),
    ),
    "a group in a launch template": (
        create_group,
        lambda ec2, own: ec2.create_launch_template(
            LaunchTemplateName=own, LaunchTemplateData={"SecurityGroupIds": [own]}
        ),
    ),
    "another type of a volume": (create_volume, lambda ec2, own: ec2.modify_volume(VolumeId=own, VolumeType="st1")),
    "an attachment of a volume": (
        create_volume,
        lambda ec2, own: ec2.attach_volume(InstanceId=launch(ec2), VolumeId=own, Device="/dev/sdf"),
    ),
    "a snapshot of a volume": (create_volume, lambda ec2, own: ec2.create_snapshot(VolumeId=own)),
    "a rule in a group": (
        create_group,
        lambda ec2, own: ec2.authorize_security_group_ingress(**new_rule(ec2) | {"GroupId": own}),
    ),
    "a reference to a group": (create_group, refer_to),
    "an instance in a group": (create_group, lambda ec2, own: launch(ec2, SecurityGroupIds=[own])),
    "a tag on an address": (allocate, tag),
}


@pytest.mark.parametrize("use", USES)
def test_a_resource_that_others_have_built_on_is_kept(sandbox, ec2, use):
    create, build_on = USES[use]
    with sandbox.failing_workflow():
        own = create(ec2)
        with elsewhere():
            build_on(ec2, own)
        later = region(ec2)
    assert (region(ec2), incident_kinds(sandbox)) == (later, ["changed_since"])


def test_an_operator_can_terminate_an_instance_that_others_use(sandbox, ec2):
    with sandbox.failing_workflow():
        own = launch(ec2)
        with elsewhere():
            tag(ec2, own)
    force(sandbox)
    assert (own in region(ec2)["instances"], sandbox.incidents()) == (False, [])


def test_the_workflows_own_tags_rules_and_volumes_are_no_obstacle(sandbox, ec2):
    def tagged(kind):
        return {"TagSpecifications": [{"ResourceType": kind, "Tags": [{"Key": "ours", "Value": "a"}]}]}

    before, disk = region(ec2), {"DeviceName": "/dev/sdg", "Ebs": {"VolumeSize": 1, "DeleteOnTermination": True}}
    with sandbox.failing_workflow():
        group = create_group(ec2, **tagged("security-group"))
        ec2.authorize_security_group_ingress(**new_rule(ec2) | {"GroupId": group})
        refer_to(ec2, group)
        instance = launch(ec2, SecurityGroupIds=[group], BlockDeviceMappings=[disk], **tagged("instance"))
        for each in (group, instance, create_volume(ec2, **tagged("volume")), allocate(ec2, **tagged("elastic-ip"))):
            tag(ec2, each)
    assert (region(ec2), sandbox.incidents()) == (before, [])


def test_an_instance_that_someone_restarted_after_the_workflows_stop_is_kept(sandbox, ec2):
    with sandbox.failing_workflow():
        instance = launch(ec2)
        ec2.stop_instances(InstanceIds=[instance])
        with elsewhere():
            ec2.start_instances(InstanceIds=[instance])
    assert (region(ec2)["instances"][instance], incident_kinds(sandbox)) == (("running", {}), ["changed_since"])
    force(sandbox)
    assert (instance in region(ec2)["instances"], sandbox.phase()) == (False, "COMPENSATED")


def test_a_later_stop_counts_only_if_it_is_not_the_workflows_own(sandbox, ec2):
    with elsewhere():
        ours, theirs = launch(ec2), launch(ec2)
    with sandbox.failing_workflow():
        for each in (ours, theirs):
            ec2.stop_instances(InstanceIds=[each])
        time.sleep(3.1)  # EC2's times are in whole seconds
        ec2.start_instances(InstanceIds=[ours])
        with elsewhere():
            ec2.start_instances(InstanceIds=[theirs])
            ec2.stop_instances(InstanceIds=[theirs])
    found = region(ec2)["instances"]
    assert (found[ours], found[theirs]) == (("running", {}), ("stopped", {}))
    assert incident_kinds(sandbox) == ["changed_since"]


def test_calls_that_find_their_effect_there_have_nothing_to_undo(sandbox, ec2, instances):
    with sandbox.failing_workflow():
        ec2.start_instances(InstanceIds=instances[:1])
        ec2.stop_instances(InstanceIds=instances[1:])
        ec2.create_tags(Resources=instances, Tags=[{"Key": "team", "Value": "a"}])
        ec2.delete_tags(Resources=instances, Tags=[{"Key": "missing"}])
        later = region(ec2)
    assert (region(ec2), sandbox.undone(), sandbox.phase()) == (later, [], "COMPENSATED")


@pytest.mark.parametrize(("create", "action"), [(launch, "RunInstances"), (create_volume, "CreateVolume")])
@pytest.mark.parametrize("is_undone", [False, True])
def test_a_replayed_token_makes_nothing(sandbox, moto, ec2, name, monkeypatch, create, action, is_undone):
    monkeypatch.setattr("amends.integrations.catalog.aws.ec2_resources.DELAY_S", 0)
    bodies = []
    ec2.meta.events.register(
        f"after-call.ec2.{action}", lambda http_response, **_: bodies.append(http_response.content)
    )
    with sandbox.failing_workflow("first") if is_undone else elsewhere():
        own = create(ec2, ClientToken=name)
    before = region(ec2)
    moto.faults.append((f"Action={action}", Response(bodies[0])))  # moto ignores tokens
    with sandbox.failing_workflow():
        if is_undone:
            with pytest.raises(Rejected, match="has since been undone"):
                create(ec2, ClientToken=name)
        else:
            assert create(ec2, ClientToken=name) == own
    assert (region(ec2), sandbox.incidents()) == (before, [])


@pytest.mark.parametrize("tries", [1, 2])
def test_a_retry_with_the_callers_token_may_have_found_anothers_launch(sandbox, moto, connect, name, tries):
    ec2 = connect("ec2", tries=tries, region_name=REGION)
    moto.faults.append(("Action=RunInstances", LOSE_REQUEST))
    with sandbox.failing_workflow():
        if tries == 1:
            with pytest.raises(ConnectionClosedError):
                launch(ec2, ClientToken=name)
        own = launch(ec2, ClientToken=name)
    assert (own in region(ec2)["instances"], incident_kinds(sandbox)) == (True, ["undo_withheld"])


@pytest.mark.parametrize("skew_s", [-600, 600])
def test_a_volume_is_deleted_although_the_agents_clock_is_wrong(sandbox, ec2, monkeypatch, skew_s):
    with elsewhere():
        create_volume(ec2)
    before, note_time = region(ec2), ec2_resources.note_time
    monkeypatch.setattr(ec2_resources, "note_time", lambda **image: note_time(**image) | {"at": time.time() + skew_s})
    with sandbox.failing_workflow():
        create_volume(ec2)
    assert (region(ec2), sandbox.incidents()) == (before, [])
