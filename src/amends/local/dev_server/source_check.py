"""A script that imports the user's modules and reports their lanes and files. Its arguments are `REPORT MODULE…`.

It runs in a process of its own, so that the user's code can neither crash `amends up` nor stay cached in it.
"""

from __future__ import annotations

import ast
import json
import os
import sys
import sysconfig
import traceback
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path

from amends.tools.contracts.sources import is_file
from amends.tools.errors import ContractError
from amends.tools.registry import HandlerRegistry


@dataclass(slots=True)
class SourceReport:
    """The lanes of the tools, the files to watch, and why the modules cannot be loaded, if they cannot."""

    lanes: list[str] = field(default_factory=list)
    request_lanes: list[str] = field(default_factory=list)  # of the HTTP and MCP undos in files
    files: list[str] = field(default_factory=list)
    problem: str = ""


def check_sources(modules: Sequence[str]) -> SourceReport:
    report = SourceReport()
    files = set[Path]()
    try:
        files.update(Path(name).absolute() for name in modules if is_file(name))
        registry = HandlerRegistry()
        try:
            registry.load(modules)
        finally:
            files.update(_imported_files())
        report.lanes = list(registry.lanes)
        report.request_lanes = list(registry.request_lanes)
        _add_lazy_imports(files)
    except BaseException as error:  # a module may call `sys.exit`
        frames = [
            (frame.f_code.co_filename, line)
            for frame, line in traceback.walk_tb(error.__traceback__)
            if _is_users(frame.f_globals.get("__name__", ""), frame.f_code.co_filename)
        ]
        if isinstance(error, SyntaxError) and error.filename:
            frames.append((error.filename, error.lineno or 1))
        files.update(Path(name).absolute() for name, _ in frames)
        where = f"{os.path.relpath(frames[-1][0])}:{frames[-1][1]}" if frames else f"cannot load {', '.join(modules)}"
        what = f"{type(error).__name__}: {error.msg if isinstance(error, SyntaxError) else error}"
        report.problem = str(error) if isinstance(error, ContractError) else f"{where}: {what}"
    report.files = sorted(map(str, files))
    return report


def _is_users(module: str, file: str) -> bool:
    return (
        file.endswith(".py")
        and module.partition(".")[0] not in ("amends", "__main__", "__mp_main__")
        and not file.startswith(sysconfig.get_path("stdlib") + os.sep)
        and {"site-packages", "dist-packages"}.isdisjoint(file.split(os.sep))
    )


def _imported_files() -> Iterator[Path]:
    for name, module in list(sys.modules.items()):
        file = getattr(module, "__dict__", {}).get("__file__")
        if isinstance(file, str) and _is_users(name, file) and os.path.isfile(file):
            yield Path(file).absolute()


def _add_lazy_imports(files: set[Path]) -> None:
    """Add the modules that are imported inside functions. Raises SyntaxError, which would otherwise fail an undo."""
    unread = [file for file in files if file.suffix == ".py"]
    while unread:
        found = set(_files_imported_by(unread.pop())) - files
        files |= found
        unread += found


def _files_imported_by(file: Path) -> Iterator[Path]:
    for node in ast.walk(ast.parse(file.read_bytes(), file)):
        if not isinstance(node, ast.Import | ast.ImportFrom):
            continue
        level, package = (node.level, node.module or "") if isinstance(node, ast.ImportFrom) else (0, "")
        for root in file.parents[level - 1 : level] if level else map(Path, sys.path):
            for alias in node.names:
                path = root.absolute()
                name = f"{package}.{alias.name}".lstrip(".")
                for part in name.split("."):
                    path /= part
                    candidates = (f"{path}.py", f"{path}/__init__.py")
                    yield from (Path(each) for each in candidates if os.path.isfile(each) and _is_users(name, each))


if __name__ == "__main__":
    Path(sys.argv[1]).write_text(json.dumps(asdict(check_sources(sys.argv[2:]))), encoding="utf-8")
    os._exit(0)  # a module may have started threads
