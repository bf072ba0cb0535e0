"""The old, expected and current values are compared so that an operator can see each difference."""

import pytest

from amends.console.views.changed_values import ABSENT, FIELDS_MAX, UNKNOWN, WHOLE, compare_values
from amends.schemas.payload.codec import encode_bounded, encode_payload


def compare(*values):
    return compare_values(*map(encode_payload, values), 0)


def rows(comparison):
    return [(f.path, f.old, f.expected, f.current, f.changed_since) for f in comparison.fields]


def test_only_fields_that_differ_are_listed_and_those_of_another_writer_come_first():
    old = {"id": 7, "plan": "basic", "address": {"city": "Rome"}, "tags": ["a"]}
    expected = {**old, "plan": "pro"}
    current = {**expected, "address": {"city": "Bonn"}, "tags": ["a", "b"], "a.b": None}
    assert rows(compare(old, expected, current)) == [
        ("address.city", '"Rome"', '"Rome"', '"Bonn"', True),
        ("tags[1]", ABSENT, ABSENT, '"b"', True),
        ('["a.b"]', ABSENT, ABSENT, "null", True),
        ("plan", '"basic"', '"pro"', '"pro"', False),
    ]


@pytest.mark.parametrize(
    ("expected", "current"),
    [
        (1, "1"),
        (1, True),
        ("\u00e9", "e\u0301"),
        ("a b", "a\u00a0b"),
        ({}, []),
        ({"a": 1}, None),
        ({"a": 1}, [1]),
        ("x" * 9_000 + "a" + "x" * 9_000, "x" * 9_000 + "b" + "x" * 9_000),
    ],
    ids=range(8),
)
def test_a_difference_that_is_easy_to_miss_is_visible(expected, current):
    field = compare(expected, expected, current).fields[0]
    assert (field.changed_since, field.expected != field.current) == (True, True)
    assert field.current.isascii() or "…" in field.current
    assert len(field.current) < 200


def test_a_record_that_the_call_created_is_compared_by_field():
    assert rows(compare(None, {"n": 1}, {"n": 2})) == [
        ("n", ABSENT, "1", "2", True),
        (WHOLE, "null", "{…}", "{…}", False),
    ]


def test_without_the_written_value_no_change_is_blamed_on_another_writer():
    comparison = compare_values(b'{"n":1,"m":0}', None, b'{"n":2,"m":0}', 0)
    assert rows(comparison) == [("n", "1", UNKNOWN, "2", False)]
    assert "does not know what the call wrote" in comparison.note


def test_large_deep_and_malformed_values_stay_within_the_limits():
    comparison = compare([0] * 5_000, [1] * 5_000, [2] * 5_000)
    assert (len(comparison.fields), comparison.fields_omitted) == (FIELDS_MAX, 5_000 - FIELDS_MAX)
    assert comparison.current.truncated
    cut = encode_bounded("x" * 9_000, 300).data
    assert "too large" in compare_values(b"1", b"2", cut, 0).note
    assert rows(compare_values(b"1", b"[" * 100_000, b"\xff", 0)) == [(WHOLE, "1", UNKNOWN, UNKNOWN, False)]
    for depth in range(900, 1_000, 5):
        assert compare_values(b"1", b"2", b"[" * depth + b"]" * depth, 0).fields[0].current == UNKNOWN


@pytest.mark.parametrize(("written", "now"), [(b"90.0", b"90"), (b'"90.00"', b'"90.0"'), (b'"Ann"', b'"ann"')])
def test_a_value_that_another_client_has_only_respelt_is_not_replaced(written, now):
    assert not compare_values(b'{"d":0}', b'{"d":%b}' % written, b'{"d":%b}' % now, 0).is_replaced
