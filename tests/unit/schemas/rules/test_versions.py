import pytest

from amends.schemas.rules.versions import CURRENT_RULES, RULES_HEADER, is_from_older_processor, read_rules


@pytest.mark.parametrize(
    ("attributes", "number"),
    [({}, 0), ({"finishes_calls": "true"}, 1), ({"rules": "2"}, 2), ({"rules": ""}, 0), ({"rules": "new"}, 0)],
)
def test_the_stored_attributes_of_each_release_give_its_number(attributes, number):
    assert read_rules(attributes) == number


@pytest.mark.parametrize(("ahead", "is_older"), [(-1, True), (0, False), (1, False)])
def test_only_a_lower_number_shows_an_older_processor(ahead, is_older):
    assert is_from_older_processor({RULES_HEADER: b"%d" % (CURRENT_RULES + ahead)}) is is_older


def test_a_processor_that_names_no_number_is_older():
    assert is_from_older_processor({})
