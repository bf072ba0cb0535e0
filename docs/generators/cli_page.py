"""Generates `docs/reference/cli.md`."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from docs.generators import everyday
from docs.generators.markdown import code, code_block, escaped, from_docstring, link, page, paragraph, table
from tests.compatibility import command_line

from amends.console.cli.plugins import SECTIONS

COMMAND_EXITS = {
    "ok": "The command succeeded.",
    "failed": "The command could not do its work: for example, Kafka did not answer or a topic or an extra is missing.",
    "usage": "A command, an option or a setting is wrong.",
    "not_found": "The workflow, incident, approval request, dead letter, key or token does not exist.",
    "needs_attention": """An operator needs to look: for example, a topic is misconfigured, `--check` listed something,
        a decision came too late, or a bulk action left something unresolved.""",
    "kafka_unreachable": "A service could not reach Kafka. Start it again.",
    "interrupted": "The command was interrupted.",
}
PROCESSOR_EXITS = {
    2: "A setting is wrong.",
    65: "Ledger events or saved state are missing or unreadable.",
    70: "The engine cannot continue.",
    75: """Kafka is unreachable or did not acknowledge a write, a restore took too long, or the Faust engine did not
        stop in time. Start the processor again.""",
    78: "The deployment must be changed, for example its topics, ACLs or engine.",
}


def render() -> str:
    return page("Command line", _blocks())


def _blocks() -> Iterator[str]:
    commands = _in_order_of_help(command_line.commands())
    synonyms = {f"amends {name}" for name in everyday.COMMAND_SYNONYMS}
    described = {name: command for name, command in commands.items() if name not in synonyms}
    yield paragraph(
        """The `amends` command needs the `console` extra. Every command accepts `--help`. Commands take their
        configuration from the [settings](settings.md) and end with one of the [exit codes](#exit-codes) below."""
    )
    yield "## Everyday commands"
    known = [name.removeprefix("amends ") for name in described]
    yield everyday.overview(["To", "Run"], everyday.COMMANDS, known, lambda name: _link(f"amends {name}"))
    yield "## Other commands"
    shown = {"amends", *(f"amends {name}" for name in everyday.names(everyday.COMMANDS))}
    others = {name: command for name, command in described.items() if name not in shown and _is_runnable(command)}
    yield table(["Command", "Purpose"], ([_link(name), _summary(each)] for name, each in others.items()))
    yield from _synonyms(commands)
    for name, command in described.items():
        yield f"{'###' if name.count(' ') > 1 else '##'} {code(name)}"
        yield from from_docstring(command.help)
        yield code_block(_usage(name, command))
        yield table(["Argument", "Description"], ([code(_value(each)), _help(each)] for each in _arguments(command)))
        yield table(["Option", "Default", "Description"], map(_option_row, _options(command)))
    yield from _exit_codes()


def _in_order_of_help(commands: dict[str, Any]) -> dict[str, Any]:
    listed = ["amends"]
    for name in (f"amends {name}" for names in SECTIONS.values() for name in names):
        listed += [name, *(f"{name} {inner}" for inner in getattr(commands[name], "commands", ()))]
    return {name: commands[name] for name in everyday.first(listed, commands)}


def _link(name: str) -> str:
    return link(code(name), name)


def _synonyms(commands: dict[str, Any]) -> Iterator[str]:
    yield "## Synonyms"
    yield "These commands do what another one does. They keep working, and `--help` describes each in full."
    bulk = "amends incidents retry"
    rows = []
    for synonym, (instead, difference) in everyday.COMMAND_SYNONYMS.items():
        name = f"amends {synonym}"
        target = f"amends {instead.partition(' --')[0]}"
        everyday.require([name, target], commands)
        options = _flags(commands[name])
        listed = f"As for {_link(bulk)}" if options == _flags(commands[bulk]) else ", ".join(map(code, options))
        rows.append([code(_usage(name, commands[name])), link(code(f"amends {instead}"), target), difference, listed])
    yield table(["Synonym", "Use instead", "How the synonym differs", "Its options"], rows)


def _flags(command: Any) -> list[str]:
    return [_spelling(each) for each in _options(command)]


def _is_runnable(command: Any) -> bool:
    return getattr(command, "invoke_without_command", True)


def _options(command: Any) -> list[Any]:
    return [each for each in command_line.options(command) if not each.hidden]


def _arguments(command: Any) -> list[Any]:
    return [each for each in command_line.arguments(command) if not each.hidden]


def _summary(command: Any) -> str:
    first = " ".join(inspect.cleandoc(command.help or "").split("\n\n")[0].split())
    sentence, stop, _ = first.partition(". ")
    return escaped(sentence + stop.strip())


def _usage(name: str, command: Any) -> str:
    words = [name, *map(_argument_usage, _arguments(command))]
    words += [_spelling(each) for each in _options(command) if each.required]
    if not all(each.required for each in _options(command)):
        words.append("[OPTIONS]")
    if name == "amends" or getattr(command, "commands", None):
        words.append("[COMMAND]" if _is_runnable(command) else "COMMAND")
    return " ".join(words)


def _argument_usage(argument: Any) -> str:
    value = _value(argument)
    return value if argument.required or value.startswith("[") else f"[{value}]"


def _value(parameter: Any) -> str:
    """Return the placeholder for a parameter's value. An option's does not depend on its name in the code."""
    if parameter.metavar:
        return str(parameter.metavar)
    if parameter.param_type_name == "argument":
        return str(parameter.name).upper()
    return {int: "N", float: "NUMBER", Path: "PATH", str: "TEXT"}.get(command_line.value_type(parameter), "CHOICE")


def _spelling(option: Any) -> str:
    flags = ", ".join([*option.opts, *option.secondary_opts])
    return flags if option.is_flag else f"{flags} {_value(option)}"


def _option_row(option: Any) -> list[str]:
    default = command_line.default(option)
    shown = "" if default is None or default is False or default == "" else code(default)
    return [code(_spelling(option)), "required" if option.required else shown, _help(option)]


def _help(parameter: Any) -> str:
    text, choices = parameter.help or "", command_line.choices(parameter)
    notes = [escaped(text)]
    if choices and ", ".join(choices) not in text:
        notes.append(f"One of {', '.join(map(code, choices))}.")
    if parameter.multiple and not any(word in text.lower() for word in ("repeat", "again", "times", "more than once")):
        notes.append("May be repeated.")
    if parameter.envvar:
        notes.append(f"Also read from {code(parameter.envvar)}.")
    return " ".join(notes)


def _exit_codes() -> Iterator[str]:
    codes = command_line.collect_exit_codes()
    yield "## Exit codes"
    yield _exit_table({number: COMMAND_EXITS[name] for name, number in codes["commands"].items()})
    yield "`amends processor` writes the reason to standard error and exits with one of these codes:"
    meanings = {number: PROCESSOR_EXITS[number] for number in codes["processor"]["errors"]}
    yield _exit_table(
        {**meanings, codes["processor"]["watchdog"]: "The watchdog stopped a processor that had stalled."}
    )
    yield paragraph(
        f"""`amends compensator` exits with {codes["compensator"]["watchdog"]} when a coroutine handler blocks the event
        loop or keeps running after it was cancelled."""
    )


def _exit_table(meanings: dict[int, str]) -> str:
    return table(["Code", "Meaning"], ([str(number), meaning] for number, meaning in sorted(meanings.items())))
