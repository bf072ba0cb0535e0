"""Reports a library that is missing, or whose version lacks something that its adapter relies on."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib import import_module, metadata
from typing import Any

from amends.common.annotations import read_annotations, read_signature
from amends.common.extras import install_command


@contextmanager
def needs_extra(extra: str) -> Iterator[None]:
    """Wrap the imports of a library that `amends[extra]` installs.

    Raises:
        ModuleNotFoundError: A module is missing. The error has the original's `name`, and says what to install.
        ImportError: The library is installed, but this version of it lacks an imported module or name.
    """
    try:
        yield
    except ImportError as missing:
        package, dot, _ = (missing.name or "").partition(".")
        if package == "amends":
            raise
        is_absent = isinstance(missing, ModuleNotFoundError)
        if is_absent and not (dot and _is_installed(extra)):
            message = f"{missing}. This integration needs an extra: {install_command(extra)}"
        else:
            message = f"{missing}. {_describe_versions(extra)}"
        raise (ModuleNotFoundError if is_absent else ImportError)(message, name=missing.name) from missing


def require_names(extra: str, *names: str, on: object = None) -> None:
    """Refuse a version of a framework that lacks a private or fragile name. An adapter calls this in `protect`.

    Args:
        extra: The extra that installs the framework. Its requirements are the tested range.
        names: Each is "module:Class.attribute", or "attribute.attribute" below `on`. An attribute of a class may also
            be a declared field, or be assigned by `__init__`. A suffix such as "(limit, usage)" requires parameters.
        on: The object that has the names without a module.

    Raises:
        NotProtected: A name is missing.
    """
    from amends.integrations.agents.errors import NotProtected  # other integrations do not load agents

    if missing := [name for name in names if not _exists(name, on)]:
        owner = getattr(on, "__name__", type(on).__name__)
        listed = ", ".join(name.replace(":", ".") if ":" in name else f"{owner}.{name}" for name in missing)
        raise NotProtected(
            f"The agent cannot be protected, because amends needs {listed}, which this version of its framework "
            f"lacks. {_describe_versions(extra)}"
        )


def _exists(name: str, on: Any) -> bool:
    name, _, parameters = name.rstrip(")").partition("(")
    module, _, path = name.rpartition(":")
    *parents, last = path.split(".")
    try:
        owner = import_module(module) if module else on
        for parent in parents:
            owner = getattr(owner, parent)
        if parameters:
            return set(parameters.replace(",", " ").split()) <= set(read_signature(getattr(owner, last)).parameters)
    except (ImportError, AttributeError):
        return False
    with suppress(AttributeError):
        inspect.getattr_static(owner, last)  # it does not run a property, which may fail before the first run
        return True
    return hasattr(owner, last) or (isinstance(owner, type) and _is_instance_attribute(owner, last))


def _is_instance_attribute(kind: type, name: str) -> bool:
    for base in kind.__mro__:
        initializers = [
            inspect.unwrap(vars(base)[each]) for each in ("__init__", "__post_init__") if each in vars(base)
        ]
        if name in read_annotations(base) or any(
            name in each.__code__.co_names for each in initializers if inspect.isfunction(each)
        ):
            return True
    return False


def _find_requirements(extra: str) -> dict[str, str]:
    """Return the version range of each distribution that `amends[extra]` adds to what the extra `overlay` installs."""
    try:
        lines = metadata.requires("amends") or []
    except metadata.PackageNotFoundError:
        return {}

    def parse(wanted: str) -> dict[str, str]:
        pattern = rf"([\w.-]+)(?:\[.*?\])?\s*([^;]*);.*extra == ['\"]{re.escape(wanted)}['\"]"
        return {found[1]: found[2].strip() for line in lines if (found := re.match(pattern, line))}

    common = {"amends", *parse("overlay")}
    return {name: ",".join(sorted(span.split(","))[::-1]) for name, span in parse(extra).items() if name not in common}


def _find_version(distribution: str) -> str | None:
    try:
        return metadata.version(distribution)
    except metadata.PackageNotFoundError:
        return None


def _is_installed(extra: str) -> bool:
    requirements = _find_requirements(extra)
    return bool(requirements) and all(map(_find_version, requirements))


def _describe_versions(extra: str) -> str:
    sentences = [
        f"The installed version of {name} is {_find_version(name) or 'unknown'}, and the tested range is {name}{span}."
        for name, span in _find_requirements(extra).items()
    ]
    return " ".join([*sentences, f"Install another release that 'amends[{extra}]' allows, or upgrade amends."])
