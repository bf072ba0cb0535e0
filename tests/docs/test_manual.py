"""Checks the manual against the code: examples run, and the commands, settings, links and paths in it exist."""

from __future__ import annotations

import ast
import base64
import functools
import importlib
import itertools
import json
import os
import re
import shlex
import subprocess
import sys
import tomllib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from tests.architecture.source_roots import PARTS, ROOT, portion
from tests.security.certificates import Authority
from tests.support.key_pairs import key_pair

import amends
from amends.common.config.loader import load_settings
from amends.console.cli import plugins
from amends.console.commands.config import sections
from amends.kafka.settings import KafkaSettings
from amends.schemas.rules.incident_decisions import DECISION_NAMES

TOP_PAGES = ("README.md", "CONTRIBUTING.md", "CHANGELOG.md", "SECURITY.md", "tests/README.md")
DOCUMENTS = sorted([*(ROOT / name for name in TOP_PAGES), *(ROOT / "docs").rglob("*.md")])
INTERNALS = ROOT / "docs" / "internals"
FENCE = re.compile(r"^```(?P<info>[^\n`]*)\n(?P<text>.*?)^```$", re.MULTILINE | re.DOTALL)


def blocks(*infos: str) -> list[Any]:
    """Return fenced blocks whose info string is one of `infos`, each as a test parameter named by file and line."""
    cases: list[Any] = []
    for path in DOCUMENTS:
        text = path.read_text("utf-8")
        for found in FENCE.finditer(text):
            if found["info"].strip() in infos:
                line = text.count("\n", 0, found.start()) + 2
                cases.append(pytest.param(found["text"], id=f"{path.relative_to(ROOT)}:{line}"))
    return cases


@pytest.mark.parametrize("text", blocks("python", "python run"))
def test_code_in_the_documents_compiles_and_its_amends_imports_exist(text: str) -> None:
    tree = ast.parse(text)
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and (node.module or "").startswith("amends"):
            module = importlib.import_module(str(node.module))
            for alias in node.names:
                assert hasattr(module, alias.name), f"{node.module} has no {alias.name}"
        if isinstance(node, ast.Attribute) and ast.unparse(node.value) == "amends":
            assert node.attr in amends.__all__, f"amends has no {node.attr}"


def test_the_guides_and_examples_take_each_name_that_amends_exports_from_there() -> None:
    pages = [ROOT / "README.md", ROOT / "docs" / "tutorial.md"]
    for pattern in ("docs/guide/*.md", "docs/recipes/*.md", "examples/*/*.md", "examples/*/*.py"):
        pages += ROOT.glob(pattern)
    engines = {"amends.integrations.dbos", "amends.integrations.restate"}  # Their `protect` takes no agent.
    for page in pages:
        for module, names in re.findall(r"from (amends\.[\w.]+) import ([\w, ]+)", page.read_text("utf-8")):
            assert module in engines or set(names.split(", ")).isdisjoint(amends.__all__), f"{page}: {names}"


RunBlock = Callable[..., tuple[int, str]]


@pytest.fixture(scope="module")
def run_block(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunBlock]:
    """A function that runs a block in a process of its own, and returns its exit status and its output."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("AMENDS_")}
    command = [sys.executable, "-W", "error", str(ROOT / "tests" / "docs" / "run_block.py")]
    with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as runner:

        def run(text: str, *options: str) -> tuple[int, str]:
            program = tmp_path_factory.mktemp("block") / "document.py"
            program.write_text(text, "utf-8")
            print(json.dumps([str(program), *options]), file=runner.stdin, flush=True)
            return int(runner.stdout.readline()), program.with_name("output").read_text("utf-8")

        yield run


@pytest.mark.parametrize("text", blocks("python run"))
def test_code_in_the_documents_that_says_it_runs_does(text: str, run_block: RunBlock) -> None:
    status, output = run_block(text)
    assert status == 0, output
    for shown in find_shown_output(text):
        assert shown in output


def find_shown_output(program: str) -> list[str]:
    """Return the text blocks that directly follow this program in the manual."""
    pattern = re.compile(re.escape(program) + r"```\n\n```text\n(.*?)```", re.DOTALL)
    return [shown for path in DOCUMENTS for shown in pattern.findall(path.read_text("utf-8"))]


@pytest.mark.parametrize("text", blocks("python"))
def test_other_code_in_the_documents_runs_on_a_ledger_in_memory(text: str, run_block: RunBlock) -> None:
    status, output = run_block(text, "--in-memory")
    assert status == 0, output


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("from amends.producers import workflow\nwith workflow('w', leash='1s'): pass", "leash"),
        ("from amends.tools import reversible\n@reversible('a.b', idempotency='key')\ndef b(): pass", "ContractError"),
        (
            "from amends.tools import reversible\n@reversible('a.b')\ndef b(): pass\n"
            "@b.undo(idempotency='natural')\ndef c(): pass",
            "ContractError",
        ),
    ],
)
def test_a_wrong_block_is_noticed(text: str, error: str, run_block: RunBlock) -> None:
    status, output = run_block(text, "--in-memory")
    assert status == 1
    assert error in output


@pytest.mark.parametrize("path", DOCUMENTS, ids=lambda path: str(path.relative_to(ROOT)))
def test_no_python_block_escapes_these_checks(path: Path) -> None:
    fences = re.findall(r"^[ >]*```+ *py.*$", path.read_text("utf-8"), re.MULTILINE | re.IGNORECASE)
    # test_rest_guide.py and test_recipes.py run these.
    with_server = ["```python server"] * (path.name == "rest-services.md" or path.parent.name == "recipes")
    with_server += ["```python server"] * (path.name == "jobs.md")  # test_job_route.py runs it
    with_server += ["```python server"] * (path == ROOT / "README.md")  # tests/postgres/test_readme.py runs it
    with_server += ["```python server"] * path.match("guide/testing.md")  # test_tool_guides.py runs it
    assert set(fences) <= {"```python", "```python run", "```python framework", *with_server}


@pytest.mark.parametrize("text", blocks("python framework"))
def test_code_for_a_framework_is_an_example_that_its_own_suite_runs(text: str) -> None:
    examples = [*ROOT.glob("tests/frameworks/examples/*.py"), *ROOT.glob("tests/engines/orders/*_example.py")]
    examples += ROOT.glob("examples/chat_service/*.py")
    assert text in [path.read_text("utf-8") for path in examples]


SETTING = re.compile(r"AMENDS_\w+=")


def typed(block: str) -> list[list[str]]:
    """Return the words of each command line in a block."""
    return [shlex.split(line[2:], comments=True) for line in block.splitlines() if line.startswith("$ ")]


def told_commands() -> list[Any]:
    cases: list[Any] = []
    for block in blocks("console"):
        for words in typed(str(block.values[0])):
            program, *rest = itertools.dropwhile(SETTING.match, words)
            if program == "amends":
                cases.append(pytest.param(rest, id=f"{block.id} {' '.join(rest)}"))
    return cases


def told_settings() -> list[Any]:
    """Return the settings in each block, whether exported or placed before a command."""
    cases: list[Any] = []
    for block in blocks("console"):
        lines = typed(str(block.values[0]))
        words = [word for line in lines for word in itertools.takewhile(SETTING.match, line[line[0] == "export" :])]
        if words:
            cases.append(pytest.param(dict(word.split("=", 1) for word in words), id=block.id))
    return cases


FilledIn = Callable[[dict[str, str]], dict[str, str]]


@pytest.fixture(scope="module")
def filled_in(tmp_path_factory: pytest.TempPathFactory) -> FilledIn:
    """Complete a page's settings as a reader would: create the files that they name, and replace `…` with a secret."""
    folder, word = tmp_path_factory.mktemp("named"), base64.b64encode(b"a secret word of our own").decode()
    me = Authority(folder, "ca").sign("me", password=word)
    (folder / "secret").write_text(f"{word}\n")
    for half, pem in key_pair()._asdict().items():
        (folder / half).write_text(pem)

    def value_of(name: str, told: str) -> str:
        if "CRYPTION_KEY" in name:
            return str(folder / ("public" if "PRODUCER" in name else "private"))
        if told.startswith(("/", "~/")):
            return str(folder / "secret" if name.endswith("_FILE") else me.key if "_KEY_" in name else me.certificate)
        return told.replace("…", word)

    return lambda told: {name: value_of(name, value) for name, value in told.items()}


@pytest.mark.parametrize("told", told_settings())
def test_each_settings_block_in_the_documents_loads(told: dict[str, str], filled_in: FilledIn) -> None:
    for section, model in sections().items():
        load_settings(model, section, filled_in(told))


@pytest.mark.parametrize("told", told_settings())
def test_the_faust_engine_accepts_the_client_options_in_the_documents(
    told: dict[str, str], filled_in: FilledIn
) -> None:
    pytest.importorskip("faust")
    from amends.processors.engines.faust.credentials import build_faust_credentials, check_options_supported

    options = load_settings(KafkaSettings, "kafka", filled_in(told)).options
    check_options_supported(options)
    assert (build_faust_credentials(options) is None) == ("security.protocol" not in options)


@pytest.fixture(scope="module")
def known() -> dict[str, str]:
    return plugins.commands()


@pytest.mark.parametrize("words", told_commands())
def test_commands_in_the_documents_exist_with_their_options(words: list[str], known: dict[str, str]) -> None:
    name = words.pop(0)
    assert name in known, f"there is no command {name}"
    command = plugins.load_command(name, known[name])
    while words and words[0] in getattr(command, "commands", {}):
        command = command.commands[words.pop(0)]
    is_whole = not getattr(command, "commands", {}) or not words
    assert is_whole or (command.invoke_without_command and words[0].startswith("--")), f"{name} has no {words}"
    options = {option for parameter in command.params for option in parameter.opts} | {"--help"}
    for word in words[: words.index("--")] if "--" in words else words:  # the rest is another program's
        if word.startswith("--"):
            assert word.split("=")[0] in options, f"amends {name} has no option {word}"


@functools.cache
def prose(path: Path) -> str:
    """Return a page without its fenced blocks."""
    return FENCE.sub("", path.read_text("utf-8"))


@functools.cache
def anchors(path: Path) -> set[str]:
    """Return the anchors that GitHub generates for a page's headings."""
    found = set(re.findall(r'<a id="([\w-]+)">', prose(path)))
    for heading in re.findall(r"^#+ (.+)$", prose(path), re.MULTILINE):
        slug = re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
        candidates = itertools.chain([slug], (f"{slug}-{number}" for number in itertools.count(1)))
        found.add(next(name for name in candidates if name not in found))
    return found


@functools.cache
def defined_functions(path: Path) -> set[str]:
    tree = ast.parse(path.read_text("utf-8"))
    return {node.name for node in tree.body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}


each_page = pytest.mark.parametrize("path", DOCUMENTS, ids=lambda path: str(path.relative_to(ROOT)))


@each_page
def test_links_lead_somewhere(path: Path) -> None:
    for target in re.findall(r"\]\(([^)\s]+)[^)]*\)", prose(path)):
        if "://" not in target:
            name, _, anchor = target.partition("#")
            linked = path.parent / name if name else path
            assert linked.exists(), f"{path.name} links to {target}, which does not exist"
            assert not anchor or anchor in anchors(linked), f"{path.name} links to {target}, which has no such heading"


@each_page
def test_cited_modules_and_tests_exist(path: Path) -> None:
    """`processors/steps/x.py` is relative to its package. Paths that start at the repository root also count."""
    text = prose(path)
    for package, rest in re.findall(rf"`({'|'.join(PARTS)})/([\w./-]*)`", text):
        if f"{package}/{rest}" in {"tools/call", "tools/list"}:  # MCP methods
            continue
        assert (portion(package) / rest).exists() or (ROOT / package / rest).exists(), f"{package}/{rest}"
    for name, test in re.findall(r"`((?:tests|bench|examples|deploy|docs)/[\w./-]*)(?:::(\w+))?`", text):
        assert (ROOT / name).exists(), name
        assert not test or test in defined_functions(ROOT / name), f"{name} has no {test}"


def test_modules_that_the_architecture_names_exist() -> None:
    text = prose(INTERNALS / "architecture.md")
    for name in re.findall(r"`([\w/]+\.py)`", text):
        assert name.split("/")[0] in (*PARTS, "tests"), f"{name} lacks its package, so it cannot be checked"


def test_every_guarantee_names_its_modules_and_its_tests() -> None:
    stated = re.findall(r"^### (\d)\. ", prose(ROOT / "docs" / "concepts.md"), re.MULTILINE)
    rows = re.findall(r"^\| (\d)\. .+ \| (.+) \| (.+) \|$", prose(INTERNALS / "architecture.md"), re.MULTILINE)
    assert [number for number, _, _ in rows] == stated == [str(number) for number in range(1, 10)]
    for number, modules, tests in rows:
        assert re.search(rf"`({'|'.join(PARTS)})/[\w/]+\.py`", modules), number
        assert tests.startswith("`tests/"), number


def test_the_runbook_explains_every_decision() -> None:
    text = prose(ROOT / "docs" / "operations" / "runbook.md").split("## Decide one incident")[1]
    cells = re.findall(r"^\| (`.+?`) \| \S", text, re.MULTILINE)
    assert set(re.findall(r"`([\w-]+)`", " ".join(cells))) == DECISION_NAMES


def test_every_dependency_has_a_reason() -> None:
    text = prose(INTERNALS / "decisions" / "dependencies.md").lower()
    cells = re.findall(r"^\| (`.+?`) \|[^|]+\| \S", text, re.MULTILINE)
    listed = set(re.findall(r"`([^`]+)`", " ".join(cells)))
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    groups = [project["dependencies"], *project["optional-dependencies"].values()]
    names = {re.split(r"[\[;<>=! ~]", item)[0].lower() for group in groups for item in group} - {"amends"}
    assert names - listed == set()


def test_the_supported_framework_versions_are_those_of_the_extras() -> None:
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["optional-dependencies"]
    rows = re.findall(r"\| `amends\[([\w-]+)\]` \| (.+?) \|", prose(ROOT / "docs" / "reference" / "frameworks.md"))
    assert len(rows) == 8
    for extra, versions in rows:
        assert re.findall(r"`(.+?)`", versions) == [item for item in extras[extra] if not item.startswith("amends")]


def test_the_terms_are_defined_once_each_and_in_order() -> None:
    table = prose(ROOT / "docs" / "concepts.md").split("## Terms")[1].split("|---|---|")[1].split("\n#")[0]
    terms = [term.lower().replace("_", " ") for term in re.findall(r"^\| (.+?) \| \S", table, re.MULTILINE)]
    assert terms == sorted(terms)
    assert len(set(terms)) == len(terms) == table.count("\n|") > 30


def test_every_test_directory_is_described() -> None:
    text = prose(ROOT / "tests" / "README.md")
    folders = {path.relative_to(ROOT / "tests").parts[0] for path in (ROOT / "tests").glob("*/**/*.py")}
    assert {folder for folder in folders if f"`tests/{folder}/`" not in text} == set()
