"""Test parameters that CI leaves to `make test-release`, because they repeat another case."""

import pytest


def repeated(*values):
    """Return one case of a parametrized test, marked `exhaustive`."""
    return pytest.param(*values, marks=pytest.mark.exhaustive)


def last_in_ci(cases):
    """Return parameters of which CI runs only the last, such as the newest of several releases."""
    *others, last = cases
    return [*map(repeated, others), last]


def chosen_in_ci(cases, chosen):
    """Return parameters of which CI runs only the chosen ones. A tuple holds the values of several arguments."""
    rows = [(case, case if isinstance(case, tuple) else (case,)) for case in cases]
    return [case if case in chosen else repeated(*values) for case, values in rows]


def fewer_in_ci(seeds, count):
    """Return two parameters for a test that loops over seeds: the first `count` for CI, and all of them."""
    return [
        pytest.param(seeds[:count], id="few seeds"),
        pytest.param(seeds, id="all seeds", marks=pytest.mark.exhaustive),
    ]
