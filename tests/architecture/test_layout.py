"""Repository layout: folder X is the source root of `amends.X`, and no package shadows another."""

from __future__ import annotations

import ast

import pytest
from tests.architecture.source_roots import PARTS, PROJECT, ROOT, portion

MODULES_MAX = 15


@pytest.mark.parametrize("part", PARTS)
def test_no_package_shadows_the_shared_namespace(part: str) -> None:
    assert not (ROOT / part / "amends" / "__init__.py").exists(), "amends is a namespace: its __init__.py hides parts"
    assert {path.name for path in (ROOT / part / "amends").iterdir() if path.name != "__pycache__"} == {part}


@pytest.mark.parametrize("part", PARTS)
def test_each_package_is_typed(part: str) -> None:
    assert (portion(part) / "py.typed").is_file()
    assert (portion(part) / "__init__.py").is_file()


def test_every_package_is_built_checked_and_installed() -> None:
    tools = PROJECT["tool"]
    assert set(tools["hatch"]["build"]["dev-mode-dirs"]) == set(PARTS)
    assert set(tools["hatch"]["build"]["targets"]["wheel"]["packages"]) == {f"{part}/amends" for part in PARTS}
    assert set(tools["mypy"]["mypy_path"].split(":")) == set(PARTS)
    assert set(tools["pyright"]["extraPaths"]) == set(PARTS)
    assert set(tools["importlinter"]["root_packages"]) == {f"amends.{part}" for part in PARTS}


def test_every_source_root_is_a_listed_package() -> None:
    roots = {path.parent.name for path in ROOT.glob("*/amends") if not path.parent.name.startswith(".")}
    assert roots == set(PARTS)


def test_no_file_names_the_host_of_a_package_registry() -> None:
    hosts = ["pypi." + "org", "pythonhosted." + "org", "repo." + "maven", "repo1." + "maven", "registry." + "npmjs"]
    suffixes = {".py", ".toml", ".txt", ".xml", ".yml", ".yaml", ".md", ".sh", ""}
    for folder in (*PARTS, "tests", "docs", "examples", "bench", ".ci"):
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


def test_no_source_directory_is_crowded() -> None:
    folders = {path.parent for part in PARTS for path in portion(part).rglob("*.py")}
    sizes = {str(folder.relative_to(ROOT)): len(list(folder.glob("*.py"))) - 1 for folder in folders}
    assert {folder: size for folder, size in sizes.items() if size > MODULES_MAX} == {}


def test_every_package_says_what_it_holds() -> None:
    packages = [path for part in PARTS for path in portion(part).rglob("__init__.py")]
    assert [path for path in packages if not ast.get_docstring(ast.parse(path.read_text("utf-8")))] == []
