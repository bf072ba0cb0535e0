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


async def test_who_finds_another_under_its_name_has_lost_its_place() -> None:
    group = Group("processor-1-a")
    guard = InstanceIdGuard("processor-1", group.holder)
    await guard.came()
    group.member_id = "processor-1-b"
    with pytest.raises(InstanceIdTaken, match="another process is using the instance id 'processor-1'"):
        await guard.require()


@pytest.mark.parametrize("then", ["processor-1-a", None], ids=["a rebalance", "its session ended, or nobody tells"])
async def test_who_finds_itself_or_nobody_may_join_again(then: str | None) -> None:
    group = Group("processor-1-a")
    guard = InstanceIdGuard("processor-1", group.holder)
    await guard.came()
    group.member_id = then
    await guard.require()


async def test_who_was_not_told_what_the_broker_calls_it_accuses_nobody() -> None:
    group = Group(None)
    guard = InstanceIdGuard("processor-1", group.holder)
    await guard.came()
    group.member_id = "processor-1-a"
    await guard.require()


async def test_without_a_name_nobody_is_asked() -> None:
    async def holder(_instance_id: str) -> str | None:
        raise AssertionError("asked")

    guard = InstanceIdGuard(None, holder)
    await guard.came()
    await guard.require()
