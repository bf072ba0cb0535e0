"""The ready-made contracts "github": issues, comments, pull requests and branches. GitHub takes no idempotency key.

`git_objects.create` covers blobs, trees, commits and tag objects. `harmless` covers rendering Markdown and creating an
app's tokens.

To find an object after a lost response, the agent's clock must be right to within ten minutes.
"""

from __future__ import annotations

from typing import Any

from amends.integrations.catalog.entries import (
    creation_probe,
    edit_handlers,
    projection,
    python,
    python_undo,
    read_check,
)
from amends.integrations.catalog.service import Json
from amends.tools.contracts.ready_made import MOCK, ContractSet

URL = "https://api.github.com"

_REPOSITORY = "/repos/{input.path.owner}/{input.path.repo}"
_NOTIFICATIONS = "the notifications and webhook events that GitHub sent"
_EDITED = f"the edit history, and {_NOTIFICATIONS}"
_RESOURCES = ["input.path.repo"]  # numbers and branch names do not look like ids, so order all undos of a repository
_WRITE = {
    "resources": _RESOURCES,
    "around_waiting": "go_on",  # calls that share a repository need not rely on each other
    "settles_in": "20s",  # GitHub ends a request after 10 seconds, and PyGithub waits for 15
    "destroys_data": False,  # GitHub keeps the history of an edit
}

_TOKEN_CHECK = read_check("github", "/rate_limit")  # unlike /user, it also accepts an app's token
_CHECKS = {
    "reachable": read_check("github", "/"),
    "credentials": _TOKEN_CHECK,
    "quota": {**_TOKEN_CHECK, "calls_left": "body.resources.core.remaining"},
}


def _call(effect: str, method: str, path: str | list[str], docs: str, request: Json, **options: Any) -> Json:
    urls = [f"{URL}/repos/{{owner}}/{{repo}}/{each}" for each in ([path] if isinstance(path, str) else path)]
    checks = {**_CHECKS, "undo_credentials": _TOKEN_CHECK} if "undo" in options else _CHECKS
    return {
        "effect": effect,
        "request": {"method": method, "url": urls, **request},
        **({} if effect == "read_only" else {"checks": checks, **_WRITE}),
        "docs": f"https://docs.github.com/en/rest/{docs}",
        "tested_against": MOCK,
        **options,
    }


def _closing(kind: str) -> Json:
    """Return the undo that closes an issue or a pull request. Neither can be deleted through the REST API."""
    options = {"arguments": {"number": "output.number"}, "idempotency": "natural"}
    return python_undo(f"github.handlers:undo_{kind}", f"github.handlers:verify_{kind}", **options)


def _before(*fields: str) -> Json:
    return {"capture": {"output": projection(fields), "absent_when": [404, 410]}}


_NOTE_CREATION = "github.rewrites:note_creation"
_PULL_BEFORE = _before("title", "body", "state", "maintainer_can_modify", "base.ref")
_REFERENCE_BEFORE = _before("object")
_REFERENCE_PATHS = ["git/refs/{ref...}", "git/ref/{ref...}"]  # PyGithub can use the second for an unread reference

_ENTRIES = {
    "issues.create": _call(
        "compensable",
        "POST",
        "issues",
        "issues/issues#create-an-issue",
        {},
        residue=f"the closed issue, and {_NOTIFICATIONS}",
        **_closing("issue"),
        **creation_probe("github.handlers:probe_issue", _NOTE_CREATION),
    ),
    "issues.update": _call(
        "compensable",
        "PATCH",
        "issues/{number}",
        "issues/issues#update-an-issue",
        _before("title", "body", "state", "state_reason", "labels", "assignees", "milestone", "type"),
        residue=_EDITED,
        **edit_handlers("github.fields:ISSUE", deletes_data=True),
    ),
    "issues.add_labels": _call(
        "compensable",
        "POST",
        "issues/{number}/labels",
        "issues/labels#add-labels-to-an-issue",
        {
            "capture": {
                "url": f"{{base}}{_REPOSITORY}/issues/{{input.path.number}}",
                "output": "{labels: body.labels}",
                "absent_when": [404, 410],
            }
        },
        residue=f"any label that was new to the repository, and {_NOTIFICATIONS}",
        **edit_handlers("github.fields:LABELS"),
    ),
    "comments.create": _call(
        "compensable",
        "POST",
        "issues/{number}/comments",
        "issues/comments#create-an-issue-comment",
        {},
        residue=_NOTIFICATIONS,
        **python_undo("github.handlers:undo_comment", "github.handlers:verify_comment", deletes_data=True),
        **creation_probe("github.handlers:probe_comment", _NOTE_CREATION),
    ),
    "comments.update": _call(
        "compensable",
        "PATCH",
        "issues/comments/{id}",
        "issues/comments#update-an-issue-comment",
        _before("body"),
        residue=_EDITED,
        **edit_handlers("github.fields:COMMENT", deletes_data=True),
    ),
    "comments.delete": _call(
        "irreversible",
        "DELETE",
        "issues/comments/{id}",
        "issues/comments#delete-an-issue-comment",
        {},
        probe=python("github.handlers:probe_comment_deletion"),
        destroys_data=True,
    ),
    "pulls.create": _call(
        "compensable",
        "POST",
        "pulls",
        "pulls/pulls#create-a-pull-request",
        {},
        residue=f"the closed pull request, any CI runs, and {_NOTIFICATIONS}",
        **_closing("pull"),
        **creation_probe("github.handlers:probe_pull", _NOTE_CREATION),
    ),
    "pulls.update": _call(
        "compensable",
        "PATCH",
        "pulls/{number}",
        "pulls/pulls#update-a-pull-request",
        _PULL_BEFORE,
        residue=_EDITED,
        **edit_handlers("github.fields:PULL", deletes_data=True),
    ),
    "pulls.merge": _call(
        "irreversible",
        "PUT",
        "pulls/{number}/merge",
        "pulls/pulls#merge-a-pull-request",
        {"refused_when": 409},  # the head is not the given commit
        probe=python("github.handlers:probe_merge"),
    ),
    "refs.create": _call(
        "compensable",
        "POST",
        "git/refs",
        "git/refs#create-a-reference",
        {},
        residue=f"any CI runs, and {_NOTIFICATIONS}",
        capture=python("creations:note_time", overwrites=False),
        **edit_handlers("github.references:REFERENCE", deletes_data=True),
    ),
    "refs.update": _call(
        "compensable",
        "PATCH",
        _REFERENCE_PATHS,
        "git/refs#update-a-reference",
        _REFERENCE_BEFORE,
        destroys_data="input.body.force == `true`",
        residue=f"a forced push in the history, any CI runs, and {_NOTIFICATIONS}",
        **edit_handlers("github.references:REFERENCE", deletes_data=True),
    ),
    "refs.delete": _call(
        "compensable",
        "DELETE",
        _REFERENCE_PATHS,
        "git/refs#delete-a-reference",
        _REFERENCE_BEFORE,
        residue=f"the pull requests that the deletion closed, and {_NOTIFICATIONS}",
        destroys_data=True,
        **edit_handlers("github.references:REFERENCE"),
    ),
    # These objects are invisible until a reference points to them.
    "git_objects.create": _call("read_only", "POST", ["git/blobs", "git/trees", "git/commits", "git/tags"], "git", {}),
    "harmless": {
        "effect": "read_only",
        "request": {
            "method": "POST",
            "url": [f"{URL}/markdown", f"{URL}/markdown/raw", f"{URL}/app/installations/{{id}}/access_tokens"],
        },
        "docs": "https://docs.github.com/en/rest/markdown/markdown",
        "tested_against": MOCK,
    },
}

CONTRACTS = ContractSet("github", {f"github.{name}": entry for name, entry in _ENTRIES.items()}, URL)
