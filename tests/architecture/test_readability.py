"""The source does one thing on each line."""

import ast

import pytest
from tests.architecture.source_roots import ROOT, SOURCE_ROOTS


def packs_unrelated_values(node):
    """Return whether a node is `a, b = x, y`. A swap, in which a value reads another's target, needs that form."""
    match node:
        case ast.Assign(targets=[ast.Tuple(elts=targets)], value=ast.Tuple(elts=values)):
            if any(isinstance(each, ast.Starred) for each in targets + values):
                return False
            for index, target in enumerate(targets):
                others = values[:index] + values[index + 1 :]
                if any(ast.unparse(part) == ast.unparse(target) for value in others for part in ast.walk(value)):
                    return False
            return True
    return False


@pytest.mark.parametrize(
    ("line", "is_packed"), [("a, b = 1, f()", True), ("a, s.b = s.b, []", False), ("a, b = f()", False)]
)
def test_only_unrelated_values_count_as_packed(line, is_packed):
    assert packs_unrelated_values(ast.parse(line).body[0]) == is_packed


def test_no_assignment_packs_unrelated_values():
    packed = [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for root in SOURCE_ROOTS
        for path in (ROOT / root).rglob("*.py")
        for node in ast.walk(ast.parse(path.read_bytes()))
        if packs_unrelated_values(node)
    ]
    assert packed == [], "give each of these assignments a line of its own"
