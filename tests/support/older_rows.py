"""Encodes a step as the processors of releases up to 0.9.0 did, in a row that does not name its layout."""

import json

from amends.processors.model.state import Step
from amends.processors.store.changelog import encode_step, is_live


def encode_older_step(step: Step) -> bytes:
    data = encode_step(step)
    _, *fields = json.loads(data)
    return json.dumps([int(is_live(data)), *fields], separators=(",", ":")).encode()
