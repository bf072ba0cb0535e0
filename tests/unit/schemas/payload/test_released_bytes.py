"""Payloads, canonical forms and ids have the bytes that release 0.2.0 gave them with its own encoders."""

import json
import struct
from hashlib import sha256

from hypothesis import example, given
from hypothesis import strategies as st
from pydantic_core import to_json

from amends.schemas.keys import forward_key, step_id
from amends.schemas.payload.canonical import canonical_value, nfc
from amends.schemas.payload.codec import canonical, encode_payload
from amends.schemas.payload.values import is_plain, to_json_value

TEXTS = st.text(st.characters(max_codepoint=0x80)) | st.text(st.characters(exclude_categories=())) | st.text("\ud800a")
FLOATS = st.floats() | st.binary(min_size=8, max_size=8).map(lambda bits: struct.unpack("d", bits)[0])
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.integers(-(2**1100), 2**1100) | FLOATS | TEXTS,
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(TEXTS, inner, max_size=4),
    max_leaves=12,
)
EVERY_CHARACTER = "".join(chr(code) for code in range(0x11000) if not 0xD800 <= code < 0xE000)
EVERY_MAGNITUDE = [
    sign * float(f"{digits}e{power}") for sign in (1, -1) for digits in (1, 9.75) for power in range(-324, 308)
]


def released_payload(value):
    try:
        if is_plain(value):
            return to_json(value)
    except ValueError:  # a lone surrogate
        pass
    return json.dumps(to_json_value(value), ensure_ascii=False, separators=(",", ":")).encode()


def released_canonical(value, normalize):
    form = canonical_value(value if is_plain(value) else to_json_value(value), normalize)
    return json.dumps(form, separators=(",", ":"), sort_keys=True).encode()


def released_digest(*parts):
    return sha256(b"".join(struct.pack(">I", len(raw)) + raw for raw in map(str.encode, parts))).hexdigest()[:32]


@given(VALUES)
@example(EVERY_CHARACTER)
@example([1e-5, 1e16])
@example([9_999_999_999_999_998.0, -0.0, -(2**63)])
def test_a_payload_is_unchanged(value):
    assert encode_payload(value) == released_payload(value)


@given(VALUES | st.decimals() | st.sets(st.integers()) | st.dictionaries(st.integers(), VALUES, max_size=3))
@example(EVERY_CHARACTER[:0x7F])
@example("\x7f")
@example({"b": 2**999, "a": -(2**64), "B": 1e22, "": {"aa": 1, "a": 2}})
@example({"\uffff": 1, "\U00010000": 2})
def test_a_canonical_form_is_unchanged(value):
    assert canonical(value) == released_canonical(value, nfc)
    assert canonical(value, exact_text=True) == released_canonical(value, str)


def test_floats_of_every_magnitude_are_unchanged():
    for number in EVERY_MAGNITUDE:
        assert encode_payload(number) == released_payload(number)
        assert canonical(number) == released_canonical(number, nfc)


@given(st.text(), st.text())
@example("é" * 300, "")
def test_ids_and_keys_are_unchanged(workflow_id, call_id):
    assert step_id(workflow_id, 7, call_id, 1) == released_digest("step", workflow_id, "7", call_id, "1", "")
    assert forward_key(call_id) == "amends-do-" + released_digest("do", call_id)
