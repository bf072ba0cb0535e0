"""Generates `docs/reference/cli.md`."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from docs.generators.markdown import code, code_block, escaped, from_docstring, link, page, paragraph, table
from tests.compatibility import command_line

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
    commands = command_line.commands()
    yield paragraph(
        """The `amends` command needs the `console` extra. Every command accepts `--help`. Commands take their
        configuration from the [settings](settings.md) and end with one of the [exit codes](#exit-codes) below."""
    )
    runnable = {name: command for name, command in commands.items() if name != "amends" and _is_runnable(command)}
    yield table(["Command", "Purpose"], ([link(code(name), name), _summary(each)] for name, each in runnable.items()))
    for name, command in commands.items():
        yield f"{'###' if name.count(' ') > 1 else '##'} {code(name)}"
        yield from from_docstring(command.help)
        yield code_block(_usage(name, command))
        yield table(["Argument", "Description"], ([code(_value(each)), _help(each)] for each in _arguments(command)))
        yield table(["Option", "Default", "Description"], map(_option_row, _options(command)))
    yield from _exit_codes()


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
    words = [name, *(_value(each) if each.required else f"[{_value(each)}]" for each in _arguments(command))]
    words += [_spelling(each) for each in _options(command) if each.required]
    if not all(each.required for each in _options(command)):
        words.append("[OPTIONS]")
    if name == "amends" or getattr(command, "commands", None):
        words.append("[COMMAND]" if _is_runnable(command) else "COMMAND")
    return " ".join(words)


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
