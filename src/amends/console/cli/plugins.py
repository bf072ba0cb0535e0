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
    "Everyday commands for development": {
        "up": "Run amends locally, for development.",
        "check": "Report which tools can be undone, probed and verified, and which would need an operator.",
        "docs": "Print a page of the manual, or list its pages.",
    },
    "Everyday commands for production": {
        "topics": "Create, check and tune the Kafka topics.",
        "serve": "Run a processor, a compensator, the console and the notifier on your Kafka, for production.",
        "doctor": "Check a deployment end to end, and say what to do about each problem.",
    },
    "Everyday commands on call": {
        "incidents": "List, inspect and resolve incidents.",
        "workflows": "Inspect workflows, roll them back, and retry their undos.",
        "contain": "Roll back an agent's workflows, including successful ones.",
        "rewind": "Take back the workflows of a period, including successful ones.",
    },
    "More for developers": {
        "demo": "Watch amends undo the work of an agent killed mid-call.",
        "init": "Write a starter for your agent: proposed contracts, a test of the undos, and a Compose file.",
        "postgres": "Make the writes to the PostgreSQL databases in AMENDS_POSTGRES__URL undoable.",
        "discover": "Propose contracts for tools.",
        "mcp-proxy": "Stand in front of an MCP server, and record its tool calls so that they can be undone.",
    },
    "More for operators": {
        "approvals": "List, approve and reject tool calls that need approval.",
        "block": "Refuse an agent's new workflows.",
        "unblock": "Lift the block that was made with the same options.",
        "pause": "Hold back the undos of a tool or lane.",
        "resume": "Let the undos of a paused tool or lane run again.",
        "dead-letters": "Inspect, export and redrive given-up undos and unreadable records.",
        "report": (
            "Show the amounts recovered, lost and still at risk, and the time to undo, by default for the last 30 days."
        ),
        "audit": "List operators' decisions and whether they took effect, newest first.",
        "ledger": "Read the events in the ledger.",
    },
    "More for a deployment": {
        "config": "Inspect the effective settings.",
        "tokens": "Create, list and revoke the console's API tokens.",
        "acls": "Print the minimal Kafka ACLs for each component.",
        "keys": "Manage the keys that sign operator decisions.",
        "schemas": "Print and check the Avro schemas, and manage them in a schema registry.",
    },
    "To run one service alone": {
        "processor": "Run a processor, which reads the ledger and sends undo commands.",
        "compensator": "Run the undos, probes and re-sends of one or more lanes.",
        "console": "Serve the web console and its JSON API.",
        "notifier": "Page an operator once for each cause of incidents.",
        "gateway": "Run the HTTP gateway for agents in other languages.",
    },
}
"""What `amends --help` lists, so that it need not import these commands. The commands of other packages follow.

Each text is the first sentence of the command's own help, and a test keeps the two equal.
"""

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
        loaded = {name: self.get_command(ctx, name).short_help for name in others}
        for title, summaries in (SECTIONS | {"Other commands": loaded}).items():
            if summaries:
                with formatter.section(title):
                    formatter.write_dl(list(summaries.items()))

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        target = OWN.get(cmd_name) or commands().get(cmd_name)  # the latter reads every installed package's metadata
        return None if target is None else load_command(cmd_name, target)
