"""Finding the consumer group member that holds this process's instance id."""

from __future__ import annotations

import pytest

from amends.kafka.errors import InstanceIdTaken
from amends.processors.engines.faust.membership import InstanceIdGuard


class Group:
    """What the broker calls the member that has the name; None: there is none, or nobody tells."""

    def __init__(self, member_id: str | None) -> None:
        self.member_id = member_id

    async def holder(self, instance_id: str) -> str | None:
        assert instance_id == "processor-1"
        return self.member_id


async def test_a_member_that_finds_another_under_its_instance_id_fails() -> None:
    group = Group("processor-1-a")
    guard = InstanceIdGuard("processor-1", group.holder)
    await guard.came()
    group.member_id = "processor-1-b"
    with pytest.raises(InstanceIdTaken, match="another process is using the instance id 'processor-1'"):
        await guard.require()


@pytest.mark.parametrize("then", ["processor-1-a", None], ids=["a rebalance", "its session ended, or nobody tells"])
async def test_a_member_that_finds_itself_or_no_holder_may_rejoin(then: str | None) -> None:
    group = Group("processor-1-a")
    guard = InstanceIdGuard("processor-1", group.holder)
    await guard.came()
    group.member_id = then
    await guard.require()


async def test_a_member_that_does_not_know_its_member_id_reports_no_conflict() -> None:
    group = Group(None)
    guard = InstanceIdGuard("processor-1", group.holder)
    await guard.came()
    group.member_id = "processor-1-a"
    await guard.require()


async def test_without_an_instance_id_the_group_is_not_queried() -> None:
    async def holder(_instance_id: str) -> str | None:
        raise AssertionError("asked")

    guard = InstanceIdGuard(None, holder)
    await guard.came()
    await guard.require()
