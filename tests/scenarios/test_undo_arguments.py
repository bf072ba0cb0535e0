"""An undo gets what it needs from a result of any recordable size, and an Undo that cannot work changes nothing."""

from contextlib import suppress
from uuid import UUID

import pytest

from amends.producers import receipt, undo, workflow
from amends.testing import Sandbox
from amends.tools import KEY, Present, compensable
from amends.tools.errors import WorkflowTurned


class Shop:
    """A payment service, and a CRM whose import returns the ids that its undo needs."""

    def __init__(self, *, answer=lambda ids: {"ids": ids}, has_probe=False):
        self.payments, self.contacts = set(), set()

        @compensable("pay.charge", key_ttl="24h", label="the payment")
        def charge(*, key: str = KEY) -> str:
            self.payments.add(key)
            return key

        @charge.undo(arguments={"id": "output"}, key_ttl="24h")
        def refund(id: str, *, key: str = KEY) -> None:
            self.payments.discard(id)

        @compensable("crm.import", key_ttl="24h", label="the contacts")
        def import_contacts(count: int, *, key: str = KEY) -> dict:
            self.contacts.update(str(UUID(int=number)) for number in range(count))
            return answer(sorted(self.contacts))

        @import_contacts.undo(arguments={"ids": "output.ids"}, key_ttl="24h")
        def delete(ids: list[str], *, key: str = KEY) -> None:
            self.contacts.difference_update(ids)

        if has_probe:
            import_contacts.probe(lambda: Present({"ids": sorted(self.contacts)}))
        self.charge, self.import_contacts = charge, import_contacts

    def order(self, count):
        with workflow("test", undo_for="1h"):
            self.import_contacts(count)
            self.charge()

    @property
    def books(self):
        return len(self.payments), len(self.contacts)


@pytest.fixture
def sandbox():
    with Sandbox() as sandbox:
        yield sandbox


@pytest.mark.parametrize("count", [110, pytest.param(23_000, marks=pytest.mark.exhaustive)])
def test_a_large_result_serves_its_undo_without_being_copied(sandbox, count):
    shop = Shop()
    shop.order(count)
    assert (undo("test").is_undone, shop.books, sandbox.incidents()) == (True, (0, 0), [])
    assert max(len(getattr(each, "undo_arguments", None) or b"") for each in sandbox.events()) < 200


def test_a_large_result_that_a_probe_has_found_serves_the_undo(sandbox):
    shop = Shop(has_probe=True)
    sandbox.lose_answer(shop.import_contacts)
    with sandbox.failing_workflow():
        with suppress(OSError):
            shop.import_contacts(500)
        assert shop.books == (0, 500)
    sandbox.advance("1h")
    assert (shop.books, sandbox.incidents()) == ((0, 0), [])


def past_the_limit(ids):
    return {"ids": ids, "log": "x" * 1_000_000}


@pytest.mark.parametrize(("answer", "cause"), [(past_the_limit, "exceeds"), (lambda ids: {}, "finds nothing")])
def test_undo_is_not_offered_if_the_result_cannot_serve_it(sandbox, answer, cause):
    shop = Shop(answer=answer)
    shop.order(110)
    for refused in (receipt("test"), undo("test")):
        assert (refused.can_undo, refused.refusal, cause in refused.cause) == (False, "final", True)
        assert refused.text().endswith("Cannot be undone automatically, so this request stays: the contacts.")
    assert (shop.books, sandbox.incidents()) == ((1, 110), [])


def test_a_small_argument_is_taken_from_a_result_past_the_limit(sandbox):
    shop = Shop(answer=past_the_limit)
    shop.order(3)
    assert (undo("test").is_undone, shop.books) == (True, (0, 0))


@pytest.mark.parametrize(("count", "refusal", "books"), [(110, "", (0, 0)), (24_000, "final", (1, 24_000))])
def test_the_dry_check_asks_the_probe_for_what_the_result_lacks(sandbox, count, refusal, books):
    shop = Shop(answer=lambda ids: {}, has_probe=True)
    shop.order(count)
    assert (undo("test").refusal, shop.books, sandbox.incidents()) == (refusal, books, [])


def test_an_operator_can_give_large_arguments(sandbox):
    shop = Shop(answer=lambda ids: {})
    with sandbox.failing_workflow():
        shop.import_contacts(2_000)
    sandbox.advance("1h")
    [incident] = sandbox.incidents()
    with pytest.raises(ValueError, match="more than 921600"):
        sandbox.decide(incident, "edit-args", arguments={"ids": ["x" * 921_600]})
    sandbox.decide(incident, "edit-args", arguments={"ids": sorted(shop.contacts)})
    assert (shop.books, sandbox.incidents()) == ((0, 0), [])


def test_a_deployment_that_renames_a_parameter_of_an_undo_is_refused_first(sandbox):
    shop = Shop()
    shop.order(3)

    @compensable("crm.import", key_ttl="24h")
    def import_contacts(count: int, *, key: str = KEY) -> dict: ...

    @import_contacts.undo(arguments={"contact_ids": "output.ids"}, key_ttl="24h")
    def delete(contact_ids: list[str], *, key: str = KEY) -> None: ...

    sandbox._tools.note(import_contacts.tool)  # it replaces the old release
    refused = undo("test")
    assert (refused.refusal, shop.books, sandbox.incidents()) == ("unchecked", (1, 3), [])
    assert "does not accept ids" in refused.cause
    assert "Deploy a handler that accepts these arguments" in refused.cause


def test_a_running_job_is_stopped_without_a_compensator(sandbox):
    shop = Shop()
    processor = sandbox._parts.processor
    submit = processor.on_command
    held = []
    with suppress(WorkflowTurned), workflow("test", undo_for="1h"):
        shop.charge()
        processor.on_command = held.append
        refusal = undo("test", within="1s").refusal
        processor.on_command = submit
        for command in held:
            submit(command)
        shop.import_contacts(3)
    sandbox.advance("1m")
    assert (refusal, shop.books) == ("", (0, 0))
