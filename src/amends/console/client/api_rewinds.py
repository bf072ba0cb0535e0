"""A console's rewind service, through its API."""

from __future__ import annotations

import time
from collections.abc import Collection
from dataclasses import asdict
from urllib.parse import quote

from amends.console.client import messages
from amends.console.client.http import ApiConnection
from amends.console.client.messages import Acting, Reply
from amends.console.rewind.model import Member, MemberQuery, Rewind, Selection
from amends.console.rewind.selection import require_valid
from amends.console.store.rows import Page

POLL_S = 0.5


class ApiRewinds:
    """Has the methods of `LocalRewinds` that commands use."""

    def __init__(self, api: ApiConnection) -> None:
        self._api = api

    def _post(self, path: str, body: Acting, *, writes: bool = False) -> Rewind:
        return self._api.post(Reply[Rewind], path, body, writes=writes).data

    def preview(self, selection: Selection, by: str) -> Rewind:
        require_valid(selection)  # the console would refuse a huge id for the request's size, without naming it
        return self._post("/rewinds", messages.RewindPreview(selection=selection, by=by))

    def get(self, rewind_id: str) -> Rewind:
        return self._api.get(Reply[Rewind], _path(rewind_id), {}).data

    def poll(self, rewind_id: str) -> Rewind:
        time.sleep(POLL_S)
        return self.get(rewind_id)

    def recent(self) -> list[Rewind]:
        return self._api.get(Reply[list[Rewind]], "/rewinds", {}).data

    def members(
        self, rewind_id: str, query: MemberQuery | None = None, after: str | None = None, limit: int = 50
    ) -> Page[Member]:
        given = asdict(query or MemberQuery()) | {"after": after, "limit": limit}
        page = self._api.get(messages.Page[Member], f"{_path(rewind_id)}/members", given)
        return Page(tuple(page.items), page.next, page.total)

    def report_csv(self, rewind_id: str) -> bytes:
        return self._api.download(f"{_path(rewind_id)}/report.csv")

    def leave_out(
        self,
        rewind_id: str,
        by: str,
        *,
        workflow_ids: Collection[str] = (),
        put_back: Collection[str] = (),
        with_later: bool = False,
        cannot_undo: bool = False,
    ) -> Rewind:
        body = messages.RewindLeaveOut(
            workflow_ids=[*workflow_ids], put_back=[*put_back], with_later=with_later, cannot_undo=cannot_undo, by=by
        )
        return self._post(f"{_path(rewind_id)}/leave-out", body)

    def start(
        self,
        rewind_id: str,
        version: int,
        by: str,
        reason: str,
        *,
        limit: int | None = None,
        accept_irreversible: bool = False,
    ) -> Rewind:
        body = messages.RewindStart(
            version=version, reason=reason, limit=limit, by=by, accept_irreversible=accept_irreversible
        )
        return self._post(f"{_path(rewind_id)}/start", body, writes=True)

    def pause(self, rewind_id: str, by: str) -> Rewind:
        return self._post(f"{_path(rewind_id)}/pause", Acting(by=by))

    def resume(self, rewind_id: str, by: str, *, limit: int | None = None) -> Rewind:
        return self._post(f"{_path(rewind_id)}/continue", messages.RewindContinue(limit=limit, by=by), writes=True)

    def stop(self, rewind_id: str, by: str) -> Rewind:
        return self._post(f"{_path(rewind_id)}/stop", Acting(by=by))


def _path(rewind_id: str) -> str:
    return f"/rewinds/{quote(rewind_id, safe='')}"
