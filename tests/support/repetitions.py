"""Test parameters that CI leaves to `make test-release`, because they repeat another case."""

from collections import defaultdict
from zlib import crc32

import pytest

STRIDE = 3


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


@pytest.hookimpl(tryfirst=True)  # before `-m` selects
def pytest_collection_modifyitems(items):
    """Mark all but every third case of each `sampled` test as `exhaustive`.

    The test's name chooses the first case, so that a file's tests together still cover the variants of its fixtures.
    """
    cases_by_test = defaultdict(list)
    for item in sorted(items, key=lambda item: item.nodeid):
        if item.get_closest_marker("sampled") and not item.get_closest_marker("exhaustive"):
            cases_by_test[item.path, item.originalname].append(item)
    for (_, name), cases in cases_by_test.items():
        first = crc32(name.encode()) % min(STRIDE, len(cases))
        for index, case in enumerate(cases):
            if index % STRIDE != first:
                case.add_marker("exhaustive")
