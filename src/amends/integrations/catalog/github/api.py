"""Read GitHub's objects, their history and the account of the compensator's token."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import Any

from amends.integrations.catalog.service import Json, NoEffectError, Service, build_path
from amends.tools.step import Step

GITHUB = Service("github", {"accept": "application/vnd.github+json"})

PAGE_SIZE = 20  # a full page of 100 can exceed the size limit of a response
PAGES_MAX = 50


def in_repository(step: Step, *segments: object) -> str:
    """Return a path in the call's repository."""
    return build_path("repos", step.input["path"]["owner"], step.input["path"]["repo"], *segments)


def read_or_none(step: Step, *segments: object) -> Json | None:
    """Return an object, or None if it is gone. GitHub also answers 404 to a token that cannot see the repository."""
    try:
        found: Json = GITHUB.get(in_repository(step, *segments))
    except NoEffectError as error:
        if error.status not in (404, 410):
            raise
        GITHUB.get(in_repository(step))
        return None
    return found


def list_all(path: str, query: Mapping[str, Any]) -> Iterator[Json]:
    """Yield the entries of every page of a list."""
    for page in range(1, PAGES_MAX + 1):
        listed = GITHUB.get(path, {**query, "per_page": PAGE_SIZE, "page": page})
        yield from listed
        if len(listed) < PAGE_SIZE:
            return
    raise NoEffectError(f"{path} has more than {PAGES_MAX * PAGE_SIZE} entries to search")


def list_history(step: Step, *segments: object) -> list[Json]:
    """Return a list that belongs to an object which has just been read. It is empty if the server has no such list."""
    try:
        return list(list_all(in_repository(step, *segments), {}))
    except NoEffectError as error:
        if error.status != 404:
            raise
        return []


def read_activity(step: Step, reference: str) -> list[Json]:
    """Return the latest changes of a branch, newest first. Tags have no such log, and neither do older servers."""
    try:
        activity: list[Json] = GITHUB.get(in_repository(step, "activity"), {"ref": reference, "per_page": PAGE_SIZE})
    except NoEffectError as error:
        if error.status != 404:
            raise
        return []
    return activity


def read_own_login() -> str | None:
    """Return the account of the compensator's token, or None for an app's token, which may not read `/user`."""
    try:
        login: str = GITHUB.get("/user")["login"]
    except NoEffectError as error:
        if error.status not in (403, 404):
            raise
        return None
    return login


def author_of(found: Json) -> str:
    """Return the account behind an object or an event, or "". The `actor` of an assignment can be the assignee."""
    return str((found.get("assigner") or found.get("actor") or found.get("user") or {}).get("login", ""))


def may_be_own(login: str, own_login: str | None) -> bool:
    """Return whether an account may be that of the compensator's token. An app's login ends in "[bot]"."""
    return not login or (login.endswith("[bot]") if own_login is None else login == own_login)


def parse_time(text: str) -> float:
    """Return one of GitHub's timestamps as a Unix time."""
    return datetime.fromisoformat(text).timestamp()


def as_parameter(name: str, value: Any) -> Any:
    """Return a field's value as a request would send it: names and numbers in place of objects."""
    if name in ("labels", "assignees"):
        return sorted(as_parameter("", each) for each in value or ())
    if isinstance(value, dict):
        return next((value[key] for key in ("login", "ref", "number", "name") if key in value), None)
    return value or "" if name == "body" else value
