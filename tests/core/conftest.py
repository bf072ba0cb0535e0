"""Fixtures that several tests of the core share."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from tests.core.whole import Whole, whole_pipeline


@pytest.fixture
def whole(monkeypatch: pytest.MonkeyPatch) -> Iterator[Whole]:
    yield from whole_pipeline(monkeypatch)
