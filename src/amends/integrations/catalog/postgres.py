"""The ready-made contract "postgres": one step for each transaction that writes.

Behind `amends mcp-proxy`, each call of a server's SQL tool is one step. `--contracts postgres` is tested with
postgres-mcp 0.3.0. For another server, name the tool and its argument in a contract file: `tools: {query:
{postgres_sql: sql}}`. That server must send the SQL unchanged, because the proxy puts a comment in front of it.

- The proxy runs SQL calls one at a time, and sends a query of its own before and after each. It rejects the call if the
  role is not guarded or has a session from before its guard, or if any table is neither covered nor excluded.
- A read or a failed statement is recorded as a step without effect, and does not fail the workflow. If a call fails
  after a COMMIT, a rollback undoes its committed part.
- The other tools are not recorded or checked. The guard refuses their writes, such as `explain_query` with `analyze`.
- The proxy records neither SQL nor rows. In a protected agent, pass `contracts=[contract("execute_sql",
  effect="none", error_text="Error")]`. Without that effect, the agent itself records the SQL as the call's argument.
  With `error_text`, it counts a call that has failed after a COMMIT as a failed call.
"""

from __future__ import annotations

from amends.schemas.contract import POSTGRES_TRANSACTION, TRANSACTION_RESIDUE
from amends.tools.contracts.ready_made import ContractSet

_PACKAGE = "amends.integrations.postgres"

_TRANSACTION = {
    "effect": "compensable",
    "residue": TRANSACTION_RESIDUE,
    "duplicates": "allow",
    "resources": ["input.database"],  # so that a workflow's transactions are undone one by one, newest first
    "around_waiting": "halt",
    "destroys_data": "sum(input.tables.*.[updated, deleted][]) > `0`",
    "lease": "10s",
    "settles_in": "1ms",  # the probe waits for the transaction to end
    "undo": {
        "python": f"{_PACKAGE}.undo.handlers:undo",
        "arguments": {
            "skip_conflicts": "input.skip_conflicts",
            "values": "input.values",
        },  # only an operator gives them
        "idempotency": "natural",
        "settles_in": "1ms",
        "restores": "handler",
        "deletes_data": True,
    },
    "verify": {"python": f"{_PACKAGE}.undo.handlers:verify"},
    "probe": {"python": f"{_PACKAGE}.undo.handlers:probe"},
    "docs": "https://www.postgresql.org/docs/current/sql-commit.html",
    "tested_against": "PostgreSQL",
}

CONTRACTS = ContractSet(
    "postgres",
    {POSTGRES_TRANSACTION: _TRANSACTION},
    upkeep=f"{_PACKAGE}.upkeep:prepare",
    undo_check=f"{_PACKAGE}.upkeep:check_undo_credentials",
)
