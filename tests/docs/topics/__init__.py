"""The reference pages that are arranged by topic. The `render()` of module `a_b` gives `docs/reference/a-b.md`."""

from __future__ import annotations

import ast
import functools
from collections.abc import Iterator, Mapping

from tests.architecture.source_roots import portion
from tests.docs.markdown import from_docstring


def read_docstring(source: str) -> str:
    """Return the docstring of `module` or `module:Class.method`. It imports nothing, so it needs no framework."""
    module, _, names = source.partition(":")
    node = _parse(module)
    for name in filter(None, names.split(".")):
        node = {getattr(each, "name", None): each for each in node.body}[name]
    text = ast.get_docstring(node)
    assert text, f"{source} has no docstring"
    return text


@functools.cache
def _parse(module: str) -> ast.Module:
    _, part, *rest = module.split(".")
    path = portion(part).joinpath(*rest)
    return ast.parse((path / "__init__.py" if path.is_dir() else path.with_suffix(".py")).read_text("utf-8"))


def sections(sources: Mapping[str, str], level: int = 2) -> Iterator[str]:
    """Yield each heading with its source's docstring, less the summary line, which is for readers of the code."""
    for heading, source in sources.items():
        blocks = from_docstring(read_docstring(source))[1:]
        assert blocks, f"the docstring of {source} has only a summary"
        yield from (f"{'#' * level} {heading}", *blocks)
