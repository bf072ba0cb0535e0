"""Slow libraries are imported only when they are needed. Each check runs in a new interpreter."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

DECLARE = """
from amends.producers import workflow
from amends.tools import compensable

@compensable("payments.charge")
def charge(amount: int) -> dict[str, str]:
    return {"id": "ch_123456"}

@charge.undo(arguments={"id": "output.id"})
def refund(id: str) -> None: ...
"""


def run(program):
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def loaded_by(program):
    return set(run(f"{program}\nimport sys; print(*sys.modules)").split())


def test_importing_and_declaring_a_tool_load_no_slow_library():
    slow = {"pydantic", "pydantic_core", "fastavro", "confluent_kafka", "cryptography", "importlib.metadata", "yaml"}
    assert loaded_by(DECLARE) & slow == set()


def test_import_amends_loads_no_feature_and_a_job_loads_no_framework():
    assert {name for name in loaded_by("import amends") if name.startswith("amends.")} == set()
    unused = {"amends.integrations.agents", "amends.integrations.outgoing", "amends.testing", "pydantic"}
    assert loaded_by("import amends; amends.job('job-{id}')(lambda id: None)") & unused == set()


def test_the_default_runtime_loads_nothing_for_features_that_are_not_configured():
    unused = {"http.client", "http.server", "amends.kafka.schema_registry.cache", "amends.tools.contracts"}
    unused |= {"amends.kafka.admin.topics", "amends.producers.undoing", "cryptography", "fastavro", "yaml"}
    assert loaded_by(f"{DECLARE}\nfrom amends.producers import default_runtime; default_runtime()") & unused == set()


def test_current_records_are_written_and_read_without_fastavro():
    program = """
import amends.producers.execution.kafka_ledger
from amends.schemas.facts import Snapshot
from amends.schemas.serialization.codec import decode, encode
decode(encode(Snapshot("w", 0, 0, b"")))
"""
    assert "fastavro" not in loaded_by(program)


def test_the_lane_check_imports_nothing_in_its_thread():
    """A tool that forked during such an import would leave the module locked in its child."""
    needed = {"amends.kafka.admin.groups", "amends.kafka.access.connection_check"}
    assert needed <= loaded_by("import amends.producers.execution.kafka_ledger")


def test_a_secret_is_recognised_if_pydantic_is_imported_after_the_first_tool():
    program = """
from pydantic import SecretStr

@compensable("users.create")
def create(password: SecretStr) -> None: ...

print(*create.tool.shape.secrets)
"""
    assert run(DECLARE + program) == "password\n"


@pytest.mark.parametrize(
    "package",
    ["amends.kafka", "amends.kafka.schema_registry", "amends.producers", "amends.producers.callbacks", "amends.tools"],
)
def test_every_exported_name_is_listed_and_can_be_imported(package):
    program = f"""
import {package} as package
print(set(package.__all__) - set(dir(package)), hasattr(package, "Misspelt"))
from {package} import *
"""
    assert run(program) == "set() False\n"


def test_the_modules_of_lazy_exports_are_attributes_of_their_package():
    program = "import amends.tools; print(amends.tools.contracts.__name__)"
    assert run(program) == "amends.tools.contracts\n"
