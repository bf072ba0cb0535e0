"""The Faust engine, and switching engines, on a broker that denies by default."""

from __future__ import annotations

import uuid
from pathlib import Path

import pytest
from tests.security.acls import give_in_place_of, grant_all, restore, withdraw
from tests.security.components import await_undone, compensator, fail_a_workflow, faust_process, faust_worker, processor
from tests.security.secured_broker import SecuredBroker
from tests.support.kafka_helpers import eventually

from amends.kafka.access.acls import Acl, AclRole, Operation, engine_change_acls, required_acls
from amends.kafka.admin.topics import create_topics
from amends.kafka.settings import KafkaSettings
from amends.processors.runtime.engine_switch import check_state_is_current
from amends.processors.runtime.interfaces import RightMissingError
from amends.processors.service.startup_checks import check_start
from amends.schemas.topics import FAUST, TRANSACTIONS

pytest.importorskip("faust")
pytestmark = [pytest.mark.kafka, pytest.mark.exhaustive]

WAY = "SCRAM-SHA-512"
REFUSED = 78


class Rights:
    """The rights of the processor of a prefix, for each engine. Topics of both engines are there."""

    def __init__(self, secured: SecuredBroker, prefix: str, engine: str) -> None:
        self.secured, self.prefix = secured, prefix
        grant_all(secured, prefix, engine)
        create_topics(secured.setup_settings(prefix))
        create_topics(secured.setup_settings(prefix), FAUST)
        self.has = self.of(engine)

    def settings(self, part: AclRole) -> KafkaSettings:
        return self.secured.settings(WAY, part.value, self.prefix)

    def of(self, engine: str) -> list[Acl]:
        kafka = self.secured.setup_settings(self.prefix)
        return list(required_acls(AclRole.PROCESSOR, kafka, application_id=self.prefix, engine=engine))

    def to_change_to(self, engine: str) -> list[Acl]:
        kafka = self.secured.setup_settings(self.prefix)
        return list(engine_change_acls(kafka, application_id=self.prefix, engine=engine))

    def only(self, rights: list[Acl]) -> None:
        """Give the processor these, and none else."""
        give_in_place_of(self.secured, AclRole.PROCESSOR, self.has, rights)
        self.has = rights


def prefix() -> str:
    return f"c{uuid.uuid4().hex[:8]}"


def test_the_documented_acls_are_enough_to_change_the_engine_and_back(secured: SecuredBroker, tmp_path: Path) -> None:
    rights = Rights(secured, prefix(), TRANSACTIONS)
    own, agents = rights.settings(AclRole.PROCESSOR), rights.settings(AclRole.AGENTS)
    first, second, third = (f"w-{uuid.uuid4().hex[:8]}" for _ in range(3))
    with processor(own) as running:
        fail_a_workflow(agents, first)
        eventually(lambda: running.engine.progress.emitted)  # nobody undoes it yet
    with compensator(rights.settings(AclRole.COMPENSATOR)):
        rights.only(rights.of(FAUST) + rights.to_change_to(FAUST))
        with faust_worker(own, tmp_path, "--refold"):
            await_undone(first)
            fail_a_workflow(agents, second)
            await_undone(second)
        rights.only(rights.of(TRANSACTIONS) + rights.to_change_to(TRANSACTIONS))
        with processor(own, rebuild=True):
            fail_a_workflow(agents, third)
            await_undone(third)


@pytest.fixture(scope="module")
def kept(secured: SecuredBroker) -> Rights:
    """The default engine has a state; the processor has what the other engine and the change to it need."""
    rights = Rights(secured, prefix(), TRANSACTIONS)
    with processor(rights.settings(AclRole.PROCESSOR)) as running:
        fail_a_workflow(rights.settings(AclRole.AGENTS), "w")
        eventually(lambda: running.engine.progress.kept)
    rights.only(rights.of(FAUST) + rights.to_change_to(FAUST))
    return rights


@pytest.mark.parametrize(
    ("ends", "operation"),
    [("transactions-changelog", Operation.READ), ("transactions-changelog", Operation.WRITE), ("", Operation.DELETE)],
    ids=str,
)
def test_an_engine_change_without_one_of_its_acls_changes_nothing_and_names_it(
    kept: Rights, ends: str, operation: Operation
) -> None:
    rights = kept.to_change_to(FAUST)
    right = next(right for right in rights if right.name.endswith(ends or kept.prefix))
    withdraw(kept.secured, AclRole.PROCESSOR, right, operation)
    try:
        with pytest.raises(RightMissingError) as raised:
            check_start(
                kept.settings(AclRole.PROCESSOR), rebuild=True, engine=FAUST, application_id=kept.prefix,
            )  # fmt: skip
    finally:
        restore(kept.secured, AclRole.PROCESSOR, right)
    assert raised.value.exit_code == REFUSED
    assert f"{right.name}: {operation.value}" in str(raised.value)
    assert "amends acls --refold" in str(raised.value)
    check_state_is_current(kept.secured.setup_settings(kept.prefix), TRANSACTIONS)  # its state is still the newest


@pytest.fixture(scope="module")
def faust_alone(secured: SecuredBroker) -> Rights:
    """The processor has what the engine faust needs, and nobody has applied the ledger."""
    return Rights(secured, prefix(), FAUST)


def test_the_faust_engine_without_a_changelog_acl_refuses_to_start_and_names_it(faust_alone: Rights) -> None:
    right = next(right for right in faust_alone.has if right.name.endswith("faust-changelog"))
    withdraw(faust_alone.secured, AclRole.PROCESSOR, right, Operation.WRITE)
    try:
        with pytest.raises(RightMissingError, match=f"{right.name}: Write") as raised:
            check_start(
                faust_alone.settings(AclRole.PROCESSOR), rebuild=False, engine=FAUST, application_id=faust_alone.prefix
            )
    finally:
        restore(faust_alone.secured, AclRole.PROCESSOR, right)
    assert raised.value.exit_code == REFUSED


@pytest.mark.parametrize(("under_way", "ends", "operation"), [
    (False, "", Operation.READ), (True, "faust-changelog", Operation.WRITE),
], ids=["its group", "its changelog, withdrawn under way"])  # fmt: skip
@pytest.mark.exhaustive
def test_the_faust_engine_without_one_of_its_acls_exits_and_names_it(
    faust_alone: Rights, tmp_path: Path, under_way: bool, ends: str, operation: Operation
) -> None:
    right = next(right for right in faust_alone.has if right.name.endswith(ends or faust_alone.prefix))
    taken = False
    try:
        with faust_process(faust_alone.settings(AclRole.PROCESSOR), tmp_path) as (part, serves):
            if under_way:
                eventually(lambda: serves() or not part.child.alive, 90)
            withdraw(faust_alone.secured, AclRole.PROCESSOR, right, operation)
            taken = True
            if under_way:
                fail_a_workflow(faust_alone.settings(AclRole.AGENTS), f"w-{uuid.uuid4().hex[:8]}")
            eventually(lambda: not part.child.alive, 90)
            assert part.child.exit_code == REFUSED, part.log_tail(30)
            output = part.log_tail(30)
            assert right.name in output
            assert "amends acls" in output
            assert "Traceback" not in output.rpartition("amends processor: ")[2]
    finally:
        if taken:
            restore(faust_alone.secured, AclRole.PROCESSOR, right)
