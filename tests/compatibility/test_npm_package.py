"""Programs for the last release's npm package compile with this version's, and that package works with this gateway."""

import json
import re
import shutil
import subprocess

import pytest
from tests.compatibility.surface import last_release
from tests.support import typescript
from tests.upgrades.history import release


@pytest.fixture
def released(tmp_path, tmp_path_factory):
    """A copy of the release's package, with this version's development tools, and its source in `current`."""
    version, _ = last_release()
    checkout = release(version, tmp_path_factory.mktemp("releases"))
    package = shutil.copytree(checkout / "clients" / "typescript", tmp_path / "package")
    shutil.copytree(typescript.PACKAGE / "src", package / "current")
    with typescript.installed():
        (package / "node_modules").symlink_to(typescript.PACKAGE / "node_modules")
    return package


def read_manifest(package):
    return json.loads((package / "package.json").read_text("utf-8"))


def list_exported_types(source):
    """Return the names of the types that an entry point exports. Only types and classes have a capital letter."""
    statements = re.findall(r"^export (?:(?:type )?\{[^}]*\}|(?:interface|type|class) \w+)", source, re.MULTILINE)
    return re.findall(r"\b[A-Z]\w*", " ".join(statements))


def find_type_errors(package):
    """Return the compiler's complaints if the current exports cannot stand in for the released ones, or ""."""
    checks = []
    for target in read_manifest(package)["exports"].values():
        if not isinstance(target, str):  # The web component has no TypeScript source.
            continue
        module = target.removeprefix("./dist/").replace(".js", ".ts")
        lines = [
            f"import type * as Released from './src/{module}'",
            f"import * as Current from './current/{module}'",
            "Current satisfies typeof Released",
            # A type that has lost an optional field is still assignable, so the keys are compared too.
            "type Keys<T> = T extends unknown ? keyof T : never",
            "type Kept<Old extends New, New> = Old",
        ]
        for name in list_exported_types((package / "src" / module).read_text("utf-8")):
            lines.append(f"type {name} = Kept<Keys<Released.{name}>, Keys<Current.{name}>>")
        (package / module).write_text("\n".join(lines))
        checks.append(module)
    (package / "check.json").write_text(json.dumps({"extends": "./tsconfig.json", "include": checks}))
    command = [package / "node_modules" / ".bin" / "tsc", "--project", "check.json"]
    done = subprocess.run(command, cwd=package, env=typescript.environment(), capture_output=True, text=True)
    assert done.returncode == 0 or done.stdout, done.stderr
    return done.stdout


def test_the_entry_points_and_their_types_are_still_there(released):
    old = read_manifest(released)
    new = read_manifest(typescript.PACKAGE)
    assert old["exports"].items() <= new["exports"].items()
    assert old["name"] == new["name"]
    assert find_type_errors(released) == ""


@pytest.mark.parametrize(
    ("file", "old", "new"),
    [
        ("index.ts", "serveUndos, ", ""),
        ("contracts.ts", "residue?: string", ""),
        ("contracts.ts", "residue?: string", "residue: string"),
        ("contracts.ts", " | 'allow'", ""),
    ],
    ids=["a function is removed", "an option is removed", "an option is required", "a choice is removed"],
)
@pytest.mark.sampled
def test_a_breaking_change_is_found(released, file, old, new):
    source = released / "current" / file
    source.write_text(source.read_text("utf-8").replace(old, new), "utf-8")
    assert re.search(r"^index\.ts.*error", find_type_errors(released), re.MULTILINE)


@pytest.mark.exhaustive  # tests/gateway/test_package.py does the same for this version's package
def test_the_released_package_passes_its_tests_against_this_gateway(released, capfd):
    typescript.npm("test", cwd=released)
    assert re.search(r"\bpass [1-9]", capfd.readouterr().out)  # Node also exits with 0 if it finds no test
