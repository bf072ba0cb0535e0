"""Repository layout: the pipeline's packages have their own source roots, and no package shadows another."""

from __future__ import annotations

import ast

import pytest
from tests.architecture.source_roots import PARTS, PROJECT, ROOT, SOURCE_ROOTS, portion


def test_the_source_roots_hold_only_the_listed_packages() -> None:
    """amends is a namespace package, so an `amends/__init__.py` would hide the other roots."""
    found = {path for root in SOURCE_ROOTS for path in (ROOT / root / "amends").iterdir() if path.name != "__pycache__"}
    assert found == set(map(portion, PARTS))


@pytest.mark.parametrize("part", PARTS)
def test_each_package_is_typed(part: str) -> None:
    assert (portion(part) / "py.typed").is_file()
    assert (portion(part) / "__init__.py").is_file()


def test_every_package_is_built_checked_and_installed() -> None:
    tools = PROJECT["tool"]
    assert set(tools["hatch"]["build"]["dev-mode-dirs"]) == set(SOURCE_ROOTS)
    assert set(tools["hatch"]["build"]["targets"]["wheel"]["packages"]) == {f"{root}/amends" for root in SOURCE_ROOTS}
    assert set(tools["mypy"]["mypy_path"].split(":")) == set(SOURCE_ROOTS)
    assert set(tools["mypy"]["files"]) == set(SOURCE_ROOTS)
    assert set(tools["pyright"]["extraPaths"]) == set(SOURCE_ROOTS)
    assert set(tools["importlinter"]["root_packages"]) == {f"amends.{part}" for part in PARTS}


def test_every_source_root_is_listed() -> None:
    roots = {path.parents[2].name for path in ROOT.glob("[!.]*/amends/*/__init__.py")}
    assert roots == set(SOURCE_ROOTS)


def test_no_file_names_the_host_of_a_package_registry() -> None:
    hosts = ["pypi." + "org", "pythonhosted." + "org", "repo." + "maven", "repo1." + "maven", "registry." + "npmjs"]
    suffixes = {".py", ".toml", ".txt", ".xml", ".yml", ".yaml", ".md", ".sh", ""}
    for folder in (*SOURCE_ROOTS, "tests", "docs", "examples", "bench", ".ci"):
        for path in (*(ROOT / folder).rglob("*"), *ROOT.glob("*")):
            if path.is_file() and path.suffix in suffixes and "__pycache__" not in path.parts:
                text = path.read_text("utf-8", errors="ignore")
                assert not any(host in text for host in hosts), path


def test_every_dependency_of_ours_is_pinned() -> None:
    pins = (ROOT / "constraints.txt").read_text("utf-8").lower().replace("_", "-").splitlines()
    pinned = {line.split("==")[0] for line in pins if "==" in line}
    groups = [PROJECT["project"]["dependencies"], *PROJECT["project"]["optional-dependencies"].values()]
    for requirement in [item for group in groups for item in group]:
        name = requirement.lower().replace("_", "-")
        for end in "[;<>=! ~":
            name = name.split(end)[0]
        assert name == "amends" or name in pinned, f"{name} has no line in constraints.txt"


def test_every_package_says_what_it_holds() -> None:
    packages = [path for part in PARTS for path in portion(part).rglob("__init__.py")]
    assert [path for path in packages if not ast.get_docstring(ast.parse(path.read_text("utf-8")))] == []
