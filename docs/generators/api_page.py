"""Generates `docs/reference/api.md`."""

from __future__ import annotations

import dataclasses
import enum
import importlib
import inspect
import pkgutil
import typing
from collections.abc import Collection, Iterator
from typing import Any

from docs.generators import everyday
from docs.generators.markdown import (
    WIDTH,
    bullets,
    code,
    code_block,
    escaped,
    from_docstring,
    link,
    page,
    paragraph,
    table,
)
from docs.generators.source import class_assignments, docstring, module_assignment
from pydantic import BaseModel
from tests.architecture.source_roots import ENGINE, EXTENSIONS
from tests.compatibility.modules import DEPLOYED, DOCUMENTED, RECEIVED, public_names
from tests.compatibility.python_api import (
    attribute_methods,
    classification,
    constructor,
    is_type_alias,
    keyword_options,
    literal_values,
    methods,
    overloads,
)

PURPOSES = {
    "amends": "The entry points `job`, `chat` and `sql`, and the names that most programs need.",
    "amends.integrations": "`intercept`, and the options, results and errors of `protect` for every framework.",
    "amends.integrations.langchain": "`protect` for LangChain. Each [framework](frameworks.md) has such a module.",
    "amends.integrations.tool_loop": "`protect` for a [plain loop](../guide/tool-loops.md) on a model's SDK.",
    "amends.integrations.gate": "Check a workflow before its first effect.",
    "amends.integrations.web": "Show a chat's turns in a browser, each with its Undo button.",
    "amends.integrations.asgi": "Run each request of an ASGI application as a child of its caller's workflow.",
    "amends.integrations.wsgi": "Run each request of a WSGI application as a child of its caller's workflow.",
    "amends.integrations.celery": "Run each Celery task as a child of its sender's workflow.",
    "amends.integrations.temporal": "Undo the activities of Temporal workflows that do not complete.",
    "amends.integrations.restate": "Undo the actions of Restate invocations that do not succeed.",
    "amends.integrations.dbos": "Undo the steps of DBOS workflows that do not succeed.",
    "amends.integrations.durable": "The options and the watcher that the durable engines share.",
    "amends.testing": "A sandbox that runs your real undos in one process.",
    "amends.tools": "Declare tools and their undos, probes and verifications.",
    "amends.tools.errors": "The errors that tool calls and workflows raise.",
    "amends.producers": "Run workflows and record their steps.",
    "amends.producers.callbacks": "The ASGI endpoint that receives callbacks from external services.",
    "amends.schemas.contract": "A tool's contract, as it is stored in the ledger.",
    "amends.schemas.policy": "What counts as a failure of a workflow, and what follows from it.",
    "amends.schemas.facts": "Ledger events.",
    "amends.schemas.commands": "Workflow phases, and the steps of a rollback report.",
    "amends.kafka": "The settings with which the components connect to Kafka.",
    "amends.processors.faust_app": "The processor as an app for the `faust` command.",
}

SOURCES = {
    "RunningStep": "The running tool call or handler, as [`current_step`](#amendstoolscurrent_step) returns it.",
    "Run": "One invocation of a protected agent, as `on_end`, `agent.last_run` and `task.run` give it.",
    "Protection": "What all runs of a protected agent share, as `agent.protection` gives it.",
}
"""Where users get an instance of each class in `RECEIVED`."""

ONLY_MAINTAINED = ("amends.processors.faust_app", "amends.integrations.restate", "amends.integrations.dbos")


def render() -> str:
    return page("Python API", _blocks())


def _blocks() -> Iterator[str]:
    objects = {
        path: {name: getattr(importlib.import_module(path), name) for name in _sorted_names(path)}
        for path in DOCUMENTED
    }
    # An object that several modules export is described once, under the first of them.
    homes: dict[tuple[str, int], str] = {}
    for path, names in objects.items():
        for name, value in names.items():
            homes.setdefault((name, id(value)), f"{path}.{name}")
    classes = {value for names in objects.values() for value in names.values() if isinstance(value, type)}

    listed = everyday.names(everyday.NAMES)
    modules = everyday.first((name.rpartition(".")[0] for name in listed), DOCUMENTED)
    known = set(homes.values())
    everyday.require(everyday.NAME_SYNONYMS, known)
    everyday.require((instead for instead, _ in everyday.NAME_SYNONYMS.values()), known)

    yield "Most programs need only these names, and the first few [options of the decorators](#decorator-options)."
    yield everyday.overview(["To", "Use"], everyday.NAMES, known, _link)
    yield paragraph(
        """This page lists the public Python API. **A name that the manual does not show is internal** and may change in
        any release, even if it appears as a type in a signature.
        [Compatibility](../compatibility.md) says what stays the same."""
    )
    yield paragraph(
        f"""The **engine** records calls, detects failures and runs undos. Its packages are {_list_packages(ENGINE)}.
        The **extensions** build on it, and it works without them: {_list_packages(EXTENSIONS)}. The Faust engine, the
        advisor, and the Restate and DBOS adapters are **only maintained**: they are fixed and tested, but not
        extended."""
    )
    rows = ([link(code(path), path), _role(path), PURPOSES[path]] for path in modules)
    yield table(["Module", "Role", "Purpose"], rows)
    yield "These paths are also stable, because entry points, `docker-compose.yml` or the demo refer to them:"
    yield bullets(code(":".join([path, *names])) for path, names in DEPLOYED.items())

    for path in modules:
        names = objects[path]
        yield f"## {code(path)}"
        yield PURPOSES[path]
        if path in ONLY_MAINTAINED:
            yield "This module is only maintained: it is fixed and tested, but not extended."
        yield paragraph(", ".join(link(code(name), homes[name, id(value)]) for name, value in names.items()))
        for name, value in names.items():
            if homes[name, id(value)] == f"{path}.{name}":
                yield f"### `{path}.{name}`"
                if synonym := everyday.NAME_SYNONYMS.get(f"{path}.{name}"):
                    instead, difference = synonym
                    yield paragraph(f"Prefer {_link(instead)}. {difference}")
                    continue
                yield from _object(name, value, classes)
                for dotted, method in attribute_methods().items():
                    if dotted.startswith(f"{path}.{name}."):
                        yield f"#### {code(dotted.removeprefix(f'{path}.'))}"
                        yield from _function(dotted.rpartition(".")[2], method)
    yield from _received()
    yield from _options(objects["amends.tools"])


def _received() -> Iterator[str]:
    yield "## Objects that you receive"
    yield "You do not import or create these classes. Their other members are internal."
    for path, members in RECEIVED.items():
        cls = pkgutil.resolve_name(path)
        yield f"### {code(cls.__name__)}"
        yield SOURCES[cls.__name__]
        if dataclasses.is_dataclass(cls):
            written = class_assignments(cls)
            fields = (name for name in members if name in written)
            rows = ([code(name), code(written[name].annotation), escaped(written[name].description)] for name in fields)
            yield table(["Field", "Type", "Description"], rows)
        yield from _methods(cls.__name__, cls, [name for name in members if name in methods(cls)])


def _sorted_names(path: str) -> list[str]:
    """Return a module's public names, with the everyday ones first and the synonyms last."""
    listed = [name.removeprefix(f"{path}.") for name in everyday.names(everyday.NAMES)]
    names = everyday.first(listed, sorted(public_names(path), key=_order))
    # Anchors ignore case, so `Secret` must come before its synonym `secret`.
    return sorted(names, key=lambda name: f"{path}.{name}" in everyday.NAME_SYNONYMS)


def _link(dotted: str) -> str:
    return link(code(dotted.rpartition(".")[2]), dotted)


def _list_packages(packages: tuple[str, ...]) -> str:
    *others, last = (code(package.removeprefix("amends.")) for package in packages)
    return f"{', '.join(others)} and {last}"


def _role(path: str) -> str:
    if path in ONLY_MAINTAINED:
        return "Only maintained"
    if path == "amends":
        return "Front door"
    package = ".".join(path.split(".")[:2])
    return "Engine" if package in ENGINE else "Extension"


def _options(tools: dict[str, Any]) -> Iterator[str]:
    """List the keyword options of the tool decorators once, because several decorators share each set."""
    declared = tools["DeclaredTool"]
    handlers = [key for key, member in methods(declared).items() if inspect.isfunction(member)]
    functions = [
        *filter(inspect.isfunction, tools.values()),
        *(f for key in handlers for f in overloads(declared, key)),
    ]
    yield "## Decorator options"
    yield paragraph(
        """To say that a call was refused and had no effect, use `refused_by` if the tool raises, and `refused_when` if
        it returns. `error_text` describes no refusal: it leaves the call's outcome unknown."""
    )
    sets = {options.__name__: options for options in filter(None, map(keyword_options, functions))}
    everyday.require([*everyday.OPTIONS, *everyday.OPTION_SYNONYMS], sets)
    for name, options in sets.items():
        yield f"### {code(name)}"
        yield from from_docstring(docstring(options), without="Attributes:")
        yield table(["Option", "Type", "Description"], _option_rows(options))


def _option_rows(options: type) -> Iterator[list[str]]:
    """Describe the everyday options first, and the synonyms last."""
    hints = typing.get_type_hints(options)
    written = class_assignments(options)
    listed = everyday.OPTIONS.get(options.__name__, ())
    synonyms = everyday.OPTION_SYNONYMS.get(options.__name__, {})
    everyday.require([*listed, *synonyms, *(instead for instead, _ in synonyms.values())], written)
    for name in sorted(everyday.first(listed, written), key=lambda name: name in synonyms):
        kind = ", ".join(code(repr(value)) for value in literal_values(hints[name])) or code(written[name].annotation)
        if name in synonyms:
            instead, difference = synonyms[name]
            yield [code(name), kind, f"Prefer {code(instead)}. {difference}"]
        else:
            yield [code(name), kind, escaped(written[name].description)]


def _order(name: str) -> tuple[bool, str]:
    """Sort functions, which most readers look for, before classes and constants."""
    return name[0].isupper(), name.lower()


def _object(name: str, value: Any, public: set[type]) -> Iterator[str]:
    if isinstance(value, type) and not is_type_alias(value):
        yield from _class(name, value, public)
    elif inspect.isroutine(value):
        yield from _function(name, value)
    elif assignment := module_assignment(name, value):
        if is_type_alias(value) or type(value) in public or type(value) in (int, str):
            yield code_block(f"{name} = {value if type(value) is int else assignment.value}")
        description = assignment.description or ("" if is_type_alias(value) else _type_docstring(value))
        yield from from_docstring(description)


def _type_docstring(value: object) -> str:
    return docstring(type(value)) if type(value).__module__.startswith("amends.") else ""


def _function(name: str, *variants: Any) -> Iterator[str]:
    """Describe a function, or the overloads of one."""
    yield code_block("\n".join(_definition(name, variant) for variant in variants))
    for variant in variants:
        yield from from_docstring(variant.__doc__)
        if (options := keyword_options(variant)) is not None:
            homes = (path for path in DOCUMENTED if path.startswith("amends.integrations"))
            home = next((path for path in homes if _exports(path, options)), None)
            heading = f"{home}.{options.__name__}" if home else options.__name__
            yield f"The options are listed under {link(code(options.__name__), heading)}."


def _exports(path: str, cls: type) -> bool:
    return cls.__name__ in public_names(path) and getattr(importlib.import_module(path), cls.__name__) is cls


def _definition(name: str, function: Any) -> str:
    keyword = "async def" if inspect.iscoroutinefunction(function) else "def"
    if inspect.isgeneratorfunction(inspect.unwrap(function)) and not inspect.isgeneratorfunction(function):
        keyword = f"@contextmanager\n{keyword}"
    return _signature(f"{keyword} {name}", inspect.signature(function), returns=True)


def _class(name: str, cls: type, public: set[type]) -> Iterator[str]:
    if issubclass(cls, BaseModel):
        yield from from_docstring(docstring(cls), without="Attributes:")
        yield "The fields are listed in [Settings](settings.md)."
    elif issubclass(cls, enum.Enum):
        yield from from_docstring(docstring(cls), without="Attributes:")
        written = class_assignments(cls)
        rows = ([code(each.name), code(repr(each.value)), escaped(written[each.name].description)] for each in cls)
        yield table(["Member", "Value", "Description"], rows)
    elif dataclasses.is_dataclass(cls) or issubclass(cls, tuple):
        yield from from_docstring(docstring(cls), without="Attributes:")
        yield _field_table(cls)
    else:
        signature = constructor(cls)
        if signature is not None and not issubclass(cls, BaseException):
            yield code_block(_signature(f"class {name}", signature, returns=False))
        yield from from_docstring(docstring(cls))
    if issubclass(cls, BaseException):
        base = next(base for base in cls.__mro__[1:] if base in public or base.__module__ == "builtins")
        values = ", ".join(code(f"{key}={_default(value)}") for key, value in classification(cls).items())
        yield paragraph(f"Subclass of {code(base.__name__)}{f', with {values}' if values else ''}.")
    yield from _members(name, cls, public)


def _field_table(cls: type) -> str:
    written, signature = class_assignments(cls), constructor(cls)
    rows = [
        [
            code(each.name),
            code(written[each.name].annotation),
            "required" if each.default is each.empty else code(_default(each.default)),
            escaped(written[each.name].description),
        ]
        for each in (signature.parameters.values() if signature else ())
        if each.name[0] != "_"
    ]
    return table(["Field", "Type", "Default", "Description"], rows)


def _members(name: str, cls: type, public: set[type]) -> Iterator[str]:
    members = methods(cls)
    usable_with = [code(use) for hook, use in (("__enter__", "with"), ("__aenter__", "async with")) if hook in members]
    if usable_with:
        yield f"Instances can be used in {' and '.join(usable_with)} statements."
    for base in public.intersection(cls.__mro__[1:]):
        members = {key: member for key, member in members.items() if methods(base).get(key) is not member}
    yield from _methods(name, cls, members)


def _methods(name: str, cls: type, keys: Collection[str]) -> Iterator[str]:
    for key in keys:
        member = methods(cls)[key]
        if key[0] == "_" and not (key == "__call__" and member.__doc__):
            continue
        yield f"#### `{name}.{key}`"
        if getter := getattr(member, "fget", None) or getattr(member, "func", None):
            yield code_block(f"property {key}{_annotation(': ', inspect.signature(getter).return_annotation)}")
            yield from from_docstring(getter.__doc__)
        else:
            if not inspect.isfunction(member):
                yield "Called on the class."
            yield from _function(key, *overloads(cls, key))


def _signature(head: str, signature: inspect.Signature, *, returns: bool) -> str:
    """Format a signature on one line if it is short, and otherwise with one parameter per line."""
    parts: list[str] = []
    kinds = [each.kind for each in signature.parameters.values()]
    for index, each in enumerate(signature.parameters.values()):
        if each.kind is each.KEYWORD_ONLY and not {each.KEYWORD_ONLY, each.VAR_POSITIONAL} & set(kinds[:index]):
            parts.append("*")
        stars = "*" if each.kind is each.VAR_POSITIONAL else "**" if each.kind is each.VAR_KEYWORD else ""
        default = "" if each.default is each.empty else f" = {_default(each.default)}"
        parts.append(f"{stars}{each.name}{_annotation(': ', each.annotation)}{default}")
        if each.kind is each.POSITIONAL_ONLY and each.POSITIONAL_ONLY not in kinds[index + 1 :]:
            parts.append("/")
    tail = _annotation(" -> ", signature.return_annotation) if returns else ""
    line = f"{head}({', '.join(parts)}){tail}"
    return line if len(line) <= WIDTH - 20 else "\n".join([f"{head}(", *(f"    {part}," for part in parts), f"){tail}"])


def _annotation(prefix: str, annotation: object) -> str:
    """Show an annotation as it is written. The text of an evaluated one depends on the Python version."""
    return f"{prefix}{annotation}" if isinstance(annotation, str) else ""


def _default(value: object) -> str:
    if isinstance(value, enum.Enum):
        return f"{type(value).__name__}.{value.name}"
    if value is None or isinstance(value, str | bytes | int | float) or value in ((), [], {}):
        return repr(value)
    if isinstance(value, set | frozenset):
        return f"{{{', '.join(sorted(map(_default, value)))}}}" if value else "frozenset()"
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return f"{type(value).__name__}()" if _is_default_instance(value) else "..."
    return "..."


def _is_default_instance(value: Any) -> bool:
    try:
        return bool(value == type(value)())
    except TypeError:
        return False
