"""Reads the state of invocations through the SQL endpoint of Restate's admin API."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import quote, urlsplit

from amends.common.http_requests import send_request
from amends.integrations.durable import Callers, Execution, State

TIMEOUT_S = 10
ORIGIN = "amends"
"""The name of the first entry in the journal of a protected invocation."""
EVICTED_AFTER = timedelta(minutes=10)
"""The age from which a completed invocation's workflow may have been evicted. It is less than the grace period."""
_INVOCATION_ID = re.compile(r"inv_[0-9A-Za-z]+")

Row = Mapping[str, Any]


class Admin:
    """The admin API of one Restate cluster."""

    def __init__(self, url: str, headers: Mapping[str, str] | None) -> None:
        parts = urlsplit(url if isinstance(url, str) else "")
        if parts.scheme not in ("http", "https") or not parts.hostname or parts.username:
            raise ValueError(
                "admin_url must be the http or https URL of Restate's admin API, such as 'http://localhost:9070'. "
                "Pass credentials in admin_headers."
            )
        self._url = url.rstrip("/")
        self._headers = {"accept": "application/json", "content-type": "application/json", **(headers or {})}

    def describe(self, invocation_id: str) -> Row:
        """Return an invocation's row, which says how it was started. Raises `LookupError` if there is none."""
        rows = self._select("*", "sys_invocation_status", invocation_id)
        if not rows:
            raise LookupError(f"Restate's admin API does not know {invocation_id}. Check admin_url.")
        return rows[0]

    def find_callers(self, workflow_id: str) -> Callers:
        """Return the invocations whose journals call or attach to one. Restate keeps no trace of ingress clients."""
        prefix, _, invocation_id = workflow_id.rpartition("/")
        if not (rows := self._select("*", "sys_invocation_status", invocation_id)):
            return Callers(unlisted="Restate no longer knows the invocation, so its callers cannot be listed")
        row = rows[0]
        first = rows[0].get("invoked_by_id", "")
        found = self._query(  # `_select` returned rows, so the id matches `_INVOCATION_ID`
            f"SELECT id, entry_type FROM sys_journal WHERE entry_lite_json LIKE '%\"{invocation_id}\"%'"  # noqa: S608
        )
        is_called = any((each["id"], each["entry_type"]) == (first, "Command: Call") for each in found)
        is_child = is_called and any(each.get("name") == ORIGIN for each in self._select("name", "sys_journal", first))
        unlisted = ""
        if has_key(row) and self._is_public(row):
            unlisted = "clients of Restate's ingress can join it by its key; set ingress_private=True if none does"
        others = tuple(f"{prefix}/{id}" for id in dict.fromkeys(each["id"] for each in found))
        return Callers(f"{prefix}/{first}" if is_child else "", others, unlisted)

    def _is_public(self, row: Row) -> bool:
        service = quote(row["target_service_name"], safe="")
        handler = quote(row["target_handler_name"], safe="")
        return bool(self._request(f"services/{service}/handlers/{handler}", None).get("public", True))

    def find_joined(self, workflow_id: str) -> list[str]:
        """Return the workflows that an invocation calls or attaches to but did not start, unless they have failed."""
        prefix, _, invocation_id = workflow_id.rpartition("/")
        journal = self._select("entry_lite_json", "sys_journal", invocation_id)
        named = {id for row in journal for id in _INVOCATION_ID.findall(row.get("entry_lite_json") or "")}
        if not named:
            return []
        listed = ", ".join(f"'{id}'" for id in sorted(named))
        rows = self._query(
            f"SELECT id, invoked_by_id, completion_result FROM sys_invocation_status WHERE id IN ({listed})"  # noqa: S608
        )
        joined = (row for row in rows if invocation_id not in (row["id"], row.get("invoked_by_id")))
        return [f"{prefix}/{row['id']}" for row in joined if row.get("completion_result") != "failure"]

    def may_be_evicted(self, workflow_id: str) -> bool:
        """Return whether an invocation may have had effects although the processor has no status for it."""
        invocation_id = workflow_id.rpartition("/")[2]
        completed = self.describe(invocation_id).get("completed_at")
        if not completed or datetime.now(UTC) - datetime.fromisoformat(completed) < EVICTED_AFTER:
            return False
        kinds = [row["entry_type"] for row in self._select("entry_type", "sys_journal", invocation_id)]
        return kinds.count("Command: Run") != 1 or "Command: Call" in kinds  # the one is the origin

    def find_execution(self, workflow_id: str) -> Execution | None:
        """Return the state of the invocation behind an amends workflow, or None if Restate does not know it."""
        invocation_id = workflow_id.rpartition("/")[2]
        rows = self._select("status, completion_result, completion_failure", "sys_invocation_status", invocation_id)
        if not rows:
            return None
        row = rows[0]
        if row["status"] != "completed":
            return Execution(State.RUNNING)
        if row["completion_result"] == "success":
            journal = self._select("index, entry_lite_json", "sys_journal", invocation_id)
            return Execution(State.COMPLETED, received=parse_received(journal))
        # The text of any other failure is the application's, and may hold secrets.
        ended = re.fullmatch(r"\[409\] (killed|cancell?ed)", row.get("completion_failure", ""), re.IGNORECASE)
        return Execution(State.FAILED, f"the Restate invocation {f'was {ended[1].lower()}' if ended else 'failed'}")

    def _select(self, columns: str, table: str, invocation_id: str) -> list[Row]:
        if not _INVOCATION_ID.fullmatch(invocation_id):
            return []
        return self._query(f"SELECT {columns} FROM {table} WHERE id = '{invocation_id}'")  # noqa: S608 - checked above

    def _query(self, query: str) -> list[Row]:
        """Run SQL. The ids in it must match `_INVOCATION_ID`."""
        rows: list[Row] = self._request("query", json.dumps({"query": query}).encode())["rows"]
        return rows

    def _request(self, path: str, body: bytes | None) -> Any:
        response = send_request(f"{self._url}/{path}", body, self._headers, timeout_s=TIMEOUT_S)
        if response.status != 200:
            raise OSError(f"Restate's admin API answered HTTP {response.status}. Check admin_url and admin_headers.")
        return json.loads(response.body)


def has_key(row: Row) -> bool:
    """Return whether another caller gets this invocation by giving the same idempotency key or workflow key."""
    return bool(row.get("idempotency_key")) or row.get("target_service_ty") == "workflow"


def parse_received(journal: Sequence[Row]) -> dict[str, bool]:
    """Return whether each `ctx.run` in a journal, by its number from 0, gave the handler a result."""
    entries = [json.loads(row.get("entry_lite_json") or "{}") for row in sorted(journal, key=lambda row: row["index"])]
    runs = [run["completion_id"] for entry in entries if (run := entry.get("Command", {}).get("Run"))]
    notifications = [entry["Notification"] for entry in entries if "Notification" in entry]
    succeeded = {each["id"].get("CompletionId") for each in notifications if each["result"] == "Success"}
    return {str(number): completion_id in succeeded for number, completion_id in enumerate(runs)}
