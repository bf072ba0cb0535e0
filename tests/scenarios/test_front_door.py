"""Programs that use only `import amends`, and no option."""

from contextlib import suppress

import pytest

import amends


@pytest.fixture
def sandbox():
    with amends.Sandbox() as made:
        yield made


@pytest.fixture
def payments():
    return {}


@pytest.fixture
def charge(payments):
    @amends.compensable("payments.charge")
    def charge(order: int, *, key: str = amends.KEY) -> None:
        payments[key] = 100

    @charge.undo()
    def refund(*, key: str = amends.KEY) -> None:
        payments[key] = -100

    return charge


@pytest.fixture
def fulfil(charge):
    @amends.job("fulfil-{order}")
    def fulfil(order, is_warehouse_down=False):
        charge(order)
        if is_warehouse_down:
            raise ConnectionError

    return fulfil


def test_a_job_continues_in_its_retry_and_does_not_run_for_a_late_delivery(fulfil, sandbox, payments):
    with pytest.raises(ConnectionError):
        fulfil(1, is_warehouse_down=True)
    sandbox.advance("20m")
    fulfil(1)
    sandbox.advance("13d")
    assert fulfil(1) is None
    assert list(payments.values()) == [100]


def test_a_job_without_a_retry_is_undone(fulfil, sandbox, payments):
    with pytest.raises(ConnectionError):
        fulfil(1, is_warehouse_down=True)
    sandbox.advance("1h")
    assert list(payments.values()) == [100, -100]


def test_a_job_with_a_constant_id_is_an_error_at_once():
    with pytest.raises(ValueError, match="'nightly' is a constant"):
        amends.job("nightly")


def test_a_turn_of_a_tool_loop_is_retried_refused_as_a_duplicate_and_undone(charge, sandbox, payments):
    chat = amends.chat([charge])

    def answer(error=None):
        with chat.turn("ada", "m1") as task:
            task.call_tools([("charge", {"order": 1}, "call-1")])
            if error:
                raise error
            task.finish("Paid.")
        return task.turn

    with suppress(ConnectionError):
        answer(ConnectionError)
    assert not answer().is_refused
    with pytest.raises(amends.Rejected):
        answer()
    assert list(payments.values()) == [100]
    assert amends.undo("m1", thread="ada").is_undone
    assert list(payments.values()) == [100, -100]


@pytest.mark.parametrize("thread", [None, ""])
def test_a_turn_needs_a_thread(charge, thread):
    with pytest.raises(ValueError, match="id of a conversation"):
        amends.chat([charge]).turn(thread, "m1")


def test_a_class_from_the_applications_own_package_agents_is_not_taken_for_a_framework():
    own = type("Support", (), {"__module__": "agents.support"})
    with pytest.raises(TypeError, match="cannot tell the framework of a Support"):
        amends.chat(own())


def test_sql_without_a_label_says_so():
    with pytest.raises(TypeError, match="Give the tool a label"):
        amends.sql(lambda: None)


def test_every_listed_name_exists():
    assert [name for name in amends.__all__ if not hasattr(amends, name)] == []
