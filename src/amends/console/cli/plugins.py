"""Command discovery through the entry-point group `amends.commands`. A command is imported only when needed.

A package registers `name = "module:app"`, where `app` is a `typer.Typer`. A command whose extra is not installed is
still listed, and says what to install when it is run.
"""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from importlib.metadata import entry_points
from typing import Any

import typer
import typer.core
import typer.main

from amends.common.extras import install_command
from amends.console.cli.exit_codes import Stop

GROUP = "amends.commands"

OWN = {
    "acls": "amends.console.commands.acls:app",
    "approvals": "amends.console.commands.approvals:app",
    "audit": "amends.console.commands.actions.audit:app",
    "block": "amends.console.commands.actions.single:block_app",
    "unblock": "amends.console.commands.actions.single:unblock_app",
    "config": "amends.console.commands.config:app",
    "console": "amends.console.server.command:app",
    "contain": "amends.console.commands.contain:app",
    "dead-letters": "amends.console.commands.dead_letters:app",
    "docs": "amends.console.commands.docs:app",
    "incidents": "amends.console.commands.incidents:app",
    "keys": "amends.console.commands.keys:app",
    "ledger": "amends.console.commands.ledger:app",
    "notifier": "amends.console.notifier.command:app",
    "pause": "amends.console.commands.actions.single:pause_app",
    "report": "amends.console.commands.actions.report:app",
    "resume": "amends.console.commands.actions.single:resume_app",
    "rewind": "amends.console.commands.rewind.command:app",
    "schemas": "amends.console.commands.schemas:app",
    "tokens": "amends.console.auth.command:app",
    "topics": "amends.console.commands.topics:app",
    "workflows": "amends.console.commands.workflows:app",
}

SECTIONS = {
    "Everyday commands for development": ("up", "check", "docs"),
    "Everyday commands for production": ("topics", "serve", "doctor"),
    "Everyday commands on call": ("incidents", "workflows", "contain", "rewind"),
    "More for developers": ("demo", "init", "postgres", "discover", "mcp-proxy"),
    "More for operators": (
        *("approvals", "block", "unblock", "pause", "resume"),
        *("dead-letters", "report", "audit", "ledger"),
    ),
    "More for a deployment": ("config", "tokens", "acls", "keys", "schemas"),
    "To run one service alone": ("processor", "compensator", "console", "notifier", "gateway"),
}
"""The order of `amends --help`. The commands of other packages follow."""

_EXTRAS = {
    "compensator": "compensators",
    "demo": "local",
    "mcp-proxy": "mcp",
    "postgres": "postgres",
    "processor": "processors",
    "up": "up",
}
"""The extra that each command needs. `serve` covers the other commands of amends."""


def commands() -> dict[str, str]:
    """Return every command's `module:attribute` by its name."""
    return {**{point.name: point.value for point in entry_points(group=GROUP)}, **OWN}


def load_command(name: str, target: str) -> Any:
    """Import the command at `target`. If that fails, return a placeholder command that explains why."""
    module, _, attribute = target.partition(":")
    try:
        found = getattr(import_module(module), attribute)
    except ModuleNotFoundError as missing:
        return _unavailable(name, *_missing_module_texts(name, module, str(missing.name)))
    except Exception as error:  # one broken package must not disable the other commands
        return _unavailable(name, "Failed to load.", f"`amends {name}` failed to load: {error!r}")
    command = typer.main.get_command(found) if isinstance(found, typer.Typer) else found
    command.name = name
    _make_plain(command)
    return command


def _make_plain(command: Any) -> None:
    """Give all commands the same help style: plain text, without per-command shell completion options."""
    command.rich_markup_mode = None
    summary = " ".join((command.help or "").partition("\n\n")[0].split()).partition(". ")[0].removesuffix(".")
    command.short_help = command.short_help or f"{summary}."  # by default, a list of commands would cut it off
    command.params = [p for p in command.params if p.name not in ("install_completion", "show_completion")]
    for inner in getattr(command, "commands", {}).values():
        _make_plain(inner)


def _missing_module_texts(name: str, module: str, missing: str) -> tuple[str, str]:
    """Return the help text and the error message for a command that needs the uninstalled module `missing`."""
    if missing.startswith("amends."):
        return "Failed to load.", f"`amends {name}` failed to load: no module {missing}"
    if not module.startswith("amends."):
        return f"Not installed: requires {missing}.", f"`amends {name}` needs {missing}, which is not installed"
    extra = _EXTRAS.get(name, "serve")
    message = f"`amends {name}` needs amends[{extra}] ({missing} is not installed): {install_command(extra)}"
    return f"Not installed: requires amends[{extra}].", message


def _unavailable(name: str, help_text: str, message: str) -> Any:
    app = typer.Typer(add_completion=False)
    options = {"ignore_unknown_options": True, "allow_extra_args": True}
    app.command(help=help_text, context_settings=options)(_stopping(message))
    command = typer.main.get_command(app)
    command.name = name
    _make_plain(command)
    return command


def _stopping(message: str) -> Callable[[], None]:
    def stop() -> None:
        raise Stop(message)

    return stop


class LazyCommandGroup(typer.core.TyperGroup):
    """A command group that imports each command on first use."""

    def list_commands(self, ctx: Any) -> list[str]:
        return sorted(commands())

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        others = sorted(commands().keys() - {name for names in SECTIONS.values() for name in names})
        for title, names in (SECTIONS | {"Other commands": others}).items():
            if rows := [(name, found.short_help) for name in names if (found := self.get_command(ctx, name))]:
                with formatter.section(title):
                    formatter.write_dl(rows)

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        target = commands().get(cmd_name)
        return None if target is None else load_command(cmd_name, target)
