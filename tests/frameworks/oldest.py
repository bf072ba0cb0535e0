"""The suite `oldest`, whose environment stands for an application with an old lock file.

It has amends' dependencies at exactly their lower bounds, and all other packages as they were on `LOCKED_ON`.
Those releases have wheels only for the oldest supported Python.
"""

import tomllib
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from tests.support.environments import CHECKOUT, OLDEST_PYTHON, Environment

OLDEST = "oldest"
LOCKED_ON = "2026-07-01"
# These have a later bound, and applications hardly ever pin them.
RECENT = ["py-rattler"]
ENVIRONMENT = Environment(
    OLDEST,
    [
        *("coverage", "hypothesis", "pytest", "pytest-asyncio", "pytest-timeout"),
        "langgraph-checkpoint-sqlite",
        "oidc-provider-mock<0.4",  # later ones cannot sign a token with the oldest Authlib
    ],
    "langchain,up,postgres,aws,celery,otel,encryption",
    Path(__file__).resolve().parent / "locks" / f"{OLDEST}.txt",
    python=OLDEST_PYTHON,
)

# The part of LangChain's suite that runs here. LangGraph 1.2 lacks the feature of the test that is left out.
LANGCHAIN_TESTS = [
    *(f"tests/frameworks/test_langchain{part}.py" for part in ("", "_approvals", "_buttons", "_nodes", "_open_tasks")),
    *(f"tests/frameworks/test_shared{part}.py" for part in ("", "_approvals", "_chats", "_resumes", "_subagents")),
    "tests/frameworks/test_real_servers.py",
    "-k=not test_a_resume_value_that_langgraph_rejects",
]
# These need the settings in pyproject.toml, and so a run of their own.
OTHER_TESTS = [
    "tests/docs/test_tutorial.py::test_the_readmes_first_undo_prints_what_the_readme_shows",
    "tests/docs/test_manual.py::test_code_in_the_documents_that_says_it_runs_does",
    "tests/docs/test_recipes.py::test_the_sql_recipe_restores_the_table",
    "tests/scenarios/test_encrypted_secrets.py",
    "tests/services/test_celery.py",
    "tests/unit/console/auth/test_login.py",
    "tests/unit/console/auth/test_oidc.py",
    "tests/unit/producers/execution/test_spans.py",
    "-k=not test_manual.py or guide/langgraph.md",
]


def read_lower_bounds():
    """Returns the lower bound of each dependency that amends has in this environment."""
    project = tomllib.loads((CHECKOUT / "pyproject.toml").read_text("utf-8"))["project"]
    pending = [*project["dependencies"], f"amends[{ENVIRONMENT.extras}]"]
    bounds = {}
    while pending:
        requirement = Requirement(pending.pop())
        if requirement.name == "amends":
            pending += [line for extra in requirement.extras for line in project["optional-dependencies"][extra]]
            continue
        (bound,) = [each.version for each in requirement.specifier if each.operator == ">="]
        name = canonicalize_name(requirement.name)
        assert bounds.setdefault(name, bound) == bound, f"{name} has two lower bounds"
    return bounds


def write_lock():
    """Locks the environment. It fails if a lower bound is newer than `LOCKED_ON`, or cannot be installed."""
    limits = [f"--exclude-newer={LOCKED_ON}T23:59:59Z", *(f"--exclude-newer-package={name}=false" for name in RECENT)]
    ENVIRONMENT.write_lock([f"{name}=={bound}" for name, bound in read_lower_bounds().items()], limits)
