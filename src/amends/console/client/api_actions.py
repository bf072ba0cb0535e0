"""A console's action service, through its API."""

from __future__ import annotations

from collections.abc import Sequence
from urllib.parse import quote

from amends.console.cli.exit_codes import Stop
from amends.console.client.http import ApiConnection
from amends.console.client.messages import BATCH_MAX, ActionBatch, BulkPreview, BulkRun, Reply
from amends.console.decisions.model import Action, ActionRequest, ActionResult, Bulk, BulkFilter, Outcome


class ApiActions:
    """Has the methods of `ActionService` that commands use."""

    def __init__(self, api: ApiConnection) -> None:
        self._api = api

    def perform(self, request: ActionRequest, by: str, *, dry_run: bool = False) -> ActionResult:
        return self.perform_all([request], by, dry_run=dry_run)[0]

    def perform_all(self, requests: Sequence[ActionRequest], by: str, *, dry_run: bool = False) -> list[ActionResult]:
        results: list[ActionResult] = []
        for start in range(0, len(requests), BATCH_MAX):
            batch = ActionBatch(requests=list(requests[start : start + BATCH_MAX]), by=by, dry_run=dry_run)
            try:
                results += self._api.post(Reply[list[ActionResult]], "/actions/batch", batch, writes=not dry_run).data
            except Stop as stop:
                if dry_run or not results:
                    raise
                # The operator must still learn what the earlier batches wrote.
                return results + [ActionResult(Outcome.MAYBE_WRITTEN, stop.message)] * (len(requests) - start)
        return results

    def preview(self, action: Action, filter: BulkFilter, by: str) -> Bulk:
        return self._api.post(Reply[Bulk], "/bulk", BulkPreview(action=action, filter=filter, by=by), writes=False).data

    def run(self, bulk_id: str, by: str, reason: str, evidence: str = "") -> Bulk:
        body = BulkRun(reason=reason, evidence=evidence, by=by)
        return self._api.post(Reply[Bulk], f"/bulk/{quote(bulk_id, safe='')}/run", body, writes=True).data

    def progress(self, bulk_id: str) -> Bulk:
        return self._api.get(Reply[Bulk], f"/bulk/{quote(bulk_id, safe='')}", {}).data
