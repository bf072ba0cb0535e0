"""The pytest plugin of `make test-engine`, which runs the engine's tests and forbids imports of the extensions.

The import contract `engine` checks the engine's import statements. This plugin also sees imports by name, and those of
the tests. It does not see into the processes that a test starts.

The tests may import the sandbox, the local servers, `console.views` and `console.decisions`. List a file that needs
more in `MIXED_TESTS`.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.architecture.source_roots import ENGINE, EXTENSIONS

TESTS = Path(__file__).parents[1]

ENGINE_TESTS = (
    *(f"unit/{package.removeprefix('amends.')}" for package in ENGINE),
    "unit/test_specification.py",
    "scenarios",
    "properties",
    "simulation",
)

MIXED_TESTS = (
    "scenarios/test_blocks.py",
    "scenarios/test_calls_after_a_rollback.py",
    "scenarios/test_found_effects.py",
    "scenarios/test_injected_arguments.py",
    "scenarios/test_late_requests.py",
    "scenarios/test_ledger_copies.py",
    "scenarios/test_misfitting_conditions.py",
    "scenarios/test_missing_effects.py",
    "unit/common/config/test_secret_files.py",
    "unit/common/config/test_spellings.py",
    "unit/compensators/declarative/test_allowed_requests.py",
    "unit/compensators/execution/test_http_requests.py",
    "unit/processors/throttling/test_failed_checks.py",
    "unit/producers/test_long_pauses.py",
    "unit/schemas/inputs/test_durations.py",
    "unit/schemas/inputs/test_settings_file.py",
    "unit/tools/test_errors.py",
)
"""The files among `ENGINE_TESTS` that also test an extension, and are left to `make test`."""

ALLOWED = (
    "amends.testing",  # the sandbox
    "amends.local.servers",  # Kafka and Redis, which need the next two
    "amends.local.errors",
    "amends.local.supervision",
    "amends.console.views",  # with these two, a test acts as an operator
    "amends.console.decisions",
)
"""The parts of the extensions that the engine's tests use as tools."""


def is_forbidden(module: str) -> bool:
    if not any(_is_within(module, extension) for extension in EXTENSIONS):
        return False
    # Python imports `amends.console` itself on the way to `amends.console.views`.
    return not any(_is_within(module, part) or _is_within(part, module) for part in ALLOWED)


def _is_within(module: str, package: str) -> bool:
    return module == package or module.startswith(f"{package}.")


def _explain(module: str) -> str:
    return (
        f"{module} is an extension, which `make test-engine` must not import. If the test is about that extension, "
        "move it to the extension's tests, or add its file to MIXED_TESTS in tests/support/engine_only.py."
    )


class ImportGuard:
    """An import hook that rejects the extensions."""

    def __init__(self) -> None:
        self.rejected: list[str] = []

    def find_spec(self, module: str, path: object = None, target: object = None) -> None:
        if is_forbidden(module):
            self.rejected.append(module)
            # An ImportError would be taken for a missing extra, and ignored.
            pytest.fail(_explain(module))


_GUARD = ImportGuard()


def pytest_configure() -> None:
    for module in sys.modules:  # other plugins and the first conftest.py are already imported
        if is_forbidden(module):
            raise pytest.UsageError(_explain(module))
    sys.meta_path.insert(0, _GUARD)


@pytest.fixture(autouse=True)
def _no_rejected_import() -> Iterator[None]:
    """Fail the test even if the guard's exception was caught, as it is inside a tool or an undo."""
    _GUARD.rejected.clear()
    yield
    if _GUARD.rejected:
        pytest.fail(_explain(_GUARD.rejected[0]))


def pytest_ignore_collect(collection_path: Path) -> bool | None:
    if any(collection_path == TESTS / name for name in MIXED_TESTS):
        return True
    places = [TESTS / name for name in ENGINE_TESTS]
    is_inside = any(collection_path.is_relative_to(place) for place in places)
    leads_there = any(place.is_relative_to(collection_path) for place in places)
    return None if is_inside or leads_there else True
