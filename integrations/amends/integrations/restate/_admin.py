"""Reads the state of invocations through the SQL endpoint of Restate's admin API."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import urlsplit

from amends.integrations.durable import Execution, State
from amends.kafka.client.http_requests import send_request

TIMEOUT_S = 10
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
        self._url = f"{url.rstrip('/')}/query"
        self._headers = {"accept": "application/json", "content-type": "application/json", **(headers or {})}

    def find_caller(self, invocation_id: str) -> str | None:
        """Return the id of the invocation that started this one, or None if a client did."""
        rows = self._select("invoked_by_id", "sys_invocation_status", invocation_id)
        if not rows:
            raise LookupError(f"Restate's admin API does not know {invocation_id}. Check admin_url.")
        return rows[0].get("invoked_by_id")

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
        query = f"SELECT {columns} FROM {table} WHERE id = '{invocation_id}'"  # noqa: S608 - the id was checked
        response = send_request(self._url, json.dumps({"query": query}).encode(), self._headers, timeout_s=TIMEOUT_S)
        if response.status != 200:
            raise OSError(f"Restate's admin API answered HTTP {response.status}. Check admin_url and admin_headers.")
        rows: list[Row] = json.loads(response.body)["rows"]
        return rows


def parse_received(journal: Sequence[Row]) -> dict[str, bool]:
    """Return whether each `ctx.run` in a journal, by its number from 0, gave the handler a result."""
    entries = [json.loads(row.get("entry_lite_json") or "{}") for row in sorted(journal, key=lambda row: row["index"])]
    runs = [run["completion_id"] for entry in entries if (run := entry.get("Command", {}).get("Run"))]
    notifications = [entry["Notification"] for entry in entries if "Notification" in entry]
    succeeded = {each["id"].get("CompletionId") for each in notifications if each["result"] == "Success"}
    return {str(number): completion_id in succeeded for number, completion_id in enumerate(runs)}
