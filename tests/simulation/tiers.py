"""Divides the cases of a costly test between `make test`, CI and `make test-all`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest


def tiered(cases: Iterable[object], *, in_make_test: int, in_ci: int | None = None) -> list[Any]:
    """Return test parameters, of which `make test` runs the first `in_make_test`, and CI the first `in_ci` or all."""
    parameters = []
    for index, case in enumerate(cases):
        marks = [pytest.mark.slow] if index >= in_make_test else []
        if in_ci is not None and index >= in_ci:
            marks.append(pytest.mark.exhaustive)
        parameters.append(pytest.param(case, marks=marks))
    return parameters
