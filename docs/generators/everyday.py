"""Lists what each reference page shows first, and the synonyms that it reduces to one line.

The pages pass these lists through `require`, so the generator fails if a listed name no longer exists.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

from docs.generators.markdown import table

Purposes = Mapping[str, Sequence[str]]
"""Names by what a reader wants to do with them."""

COMMANDS: Purposes = {
    "Develop an agent": ("up", "check", "docs"),
    "Go to production": ("topics create", "serve", "doctor"),
    "Read an incident": ("incidents list", "incidents show", "workflows show"),
    "Stop a page from escalating": ("incidents acknowledge",),
    "Decide one incident": ("incidents resolve",),
    "Retry many undos once their cause is fixed": ("incidents retry",),
    "Roll back a workflow": ("workflows undo",),
    "Stop a bad release, and take back its work": ("contain", "rewind"),
}
COMMAND_SYNONYMS = {
    **{
        f"incidents {decision}": (f"incidents resolve --decision {decision}", "It can also select many incidents.")
        for decision in ("mark-undone", "mark-absent", "accept-loss", "accept-harmless")
    },
    "workflows retry": (
        "incidents resolve --decision retry",
        "It retries all abandoned undos of one workflow, but not those of its children.",
    ),
    "dead-letters redrive": (
        "incidents resolve --decision retry",
        "It takes a dead letter's id, or filters. Only this command redrives a command that could not be read.",
    ),
}
"""For each synonym, the command to use instead, and how the synonym differs from it."""

SETTINGS: Purposes = {
    "Connect to Kafka": ("kafka.bootstrap_servers", "kafka.lanes", "kafka.options"),
    "Size the topics, before you create them": ("kafka.partitions", "kafka.replication_factor"),
    "Let the undos reach your services": ("compensator.connections", "postgres.url"),
    "Connect to Redis": ("compensator.redis_url",),
    "Page an operator": ("notifier.slack_url", "notifier.pagerduty_routing_key", "notifier.console_url"),
    "Log in to the console": ("console.tokens_file", "console.oidc_issuer"),
    "Sign operators' decisions": ("signing.trust_file", "signing.key"),
    "Name an agent": ("producer.agent_id",),
    "Require two operators for large rollbacks": ("console.limit_all_rollbacks",),
    "Run an operator's commands without access to Kafka": ("console.url", "console.token"),
    "Only observe an agent, or switch amends off": ("producer.mode",),
}

NAMES: Purposes = {
    "Run a job, protect a chat, or undo a tool's SQL": ("amends.job", "amends.chat", "amends.sql"),
    "Declare a tool and its undo": ("amends.tools.compensable", "amends.tools.irreversible", "amends.tools.read_only"),
    "Do that for a tool whose code is not yours": ("amends.tools.contract",),
    "Give a call an idempotency key": ("amends.tools.KEY",),
    "Say whether a call took effect": ("amends.tools.Present", "amends.tools.Absent"),
    "Run a block as a workflow": ("amends.producers.workflow", "amends.tools.AlreadyEnded"),
    "Protect an agent": ("amends.protect", "amends.integrations.Options"),
    "Answer a chat's message once": ("amends.integrations.answering",),
    "Record HTTP requests and SQL": ("amends.integrations.intercept",),
    "Test your undos": ("amends.testing.Sandbox",),
}
NAME_SYNONYMS = {
    "amends.tools.secret": (
        "amends.tools.Secret",
        "`@secret(*names)` marks arguments by name. It goes below the tool's decorator, or it raises `ContractError`.",
    ),
    "amends.producers.set_default_runtime": (
        "amends.producers.use",
        "`set_default_runtime(runtime)` does the same, but does not apply the runtime's `outside` setting.",
    ),
}

OPTIONS = {
    "ToolOptions": ("idempotency", "refused_by", "refused_when", "resources", "amount", "currency", "approval"),
    "UndoOptions": ("arguments", "idempotency", "lane", "window"),
}
"""The everyday options of the decorators."""
OPTION_SYNONYMS = {
    "ToolOptions": {
        "refusal_text": (
            "refused_when",
            """This is a regular expression for the start of a text result, and applies only in a protected agent's run.
            Both take precedence over `error_text`.""",
        ),
    },
}

KINDS: Purposes = {
    "A service is down, or rejects an undo": ("breaker_open", "undo_failed"),
    "No compensator runs the undos": ("lane_unserved",),
    "A call may or may not have taken effect": ("unknown",),
    "An undo could destroy other work": ("changed_since", "undo_withheld"),
    "A call has no undo": ("irreversible", "unclassified"),
    "A call waits for a person": ("approval",),
}

METRICS: Purposes = {
    "Does an operator need to act?": ("amends_incidents_open", "amends_incident_oldest_age_seconds"),
    "Are the undos running?": ("amends_undo_oldest_waiting_seconds", "amends_lane_consumers"),
    "Is a processor keeping up?": ("amends_ledger_consumers", "amends_processor_lag_facts"),
    "Are the pages delivered?": ("amends_notifier_failures_in_a_row",),
    "Are the console's figures current?": ("amends_console_state_age_seconds",),
    "How much money is at stake?": ("amends_money_at_risk",),
}
METRIC_SYNONYMS = {
    f"amends_processor_{name}": f"amends_{name}"
    for name in (
        "incidents_open",
        "incident_oldest_age_seconds",
        "dead_letters_open",
        "undos_waiting",
        "undo_oldest_waiting_seconds",
    )
}
"""The processor's metrics that repeat one of the console's, by partition."""


def names(purposes: Purposes) -> list[str]:
    return [name for listed in purposes.values() for name in listed]


def require(listed: Iterable[str], known: Collection[str]) -> None:
    """Raise KeyError unless every listed name is known."""
    if missing := [name for name in listed if name not in known]:
        raise KeyError(f"{__file__} lists {missing}, which do not exist")


def first(listed: Iterable[str], known: Collection[str]) -> list[str]:
    """Return the known names, with the listed ones first."""
    return list(dict.fromkeys([*(name for name in listed if name in known), *known]))


def overview(columns: Sequence[str], purposes: Purposes, known: Collection[str], show: Callable[[str], str]) -> str:
    """Return the table with which a page begins. `show` formats one name."""
    require(names(purposes), known)
    return table(columns, ([purpose, ", ".join(map(show, listed))] for purpose, listed in purposes.items()))
