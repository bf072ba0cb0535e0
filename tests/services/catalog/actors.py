"""The clients and calls that the tests with a second actor share."""

import github
import pytest
from tests.services.catalog import github_mock
from tests.services.catalog.github_mock import MAIN, NEXT

CARD = {"amount": 10_000, "currency": "eur", "payment_method": "pm_card_visa"}
PAID = {**CARD, "confirm": True}


def kinds(sandbox):
    return sorted(each.kind for each in sandbox.incidents())


def repository(hub, token=github_mock.OTHER_TOKEN):
    quick = {"retry": None, "seconds_between_requests": None, "seconds_between_writes": None}
    return github.Github(base_url=hub.front.url, auth=github.Auth.Token(token), **quick).get_repo("acme/shop")


def lose(service, what, call):
    service.front.lose = what
    with pytest.raises(OSError, match=r"(?i)connection|closed"):
        call()


# Before each call there are issue 1, the closed issue 2, and pull request 3 from the branch "old".
GITHUB_CALLS = {
    "issue": lambda repo: repo.create_issue("Crash", "It crashes").number,
    "comment": lambda repo: repo.get_issue(1).create_comment("Looking").id,
    "pull": lambda repo: repo.create_pull("old", "main", title="Sync").number,
    "branch": lambda repo: repo.create_git_ref("refs/heads/fix", MAIN),
    "tag": lambda repo: repo.create_git_ref("refs/tags/v1", MAIN),
    "push": lambda repo: repo.get_git_ref("heads/old").edit(NEXT),
    "delete branch": lambda repo: repo.get_git_ref("heads/spare").delete(),
    "label": lambda repo: repo.get_issue(1).add_to_labels("urgent"),
    "rename": lambda repo: repo.get_issue(1).edit(title="Big leak"),
    "close": lambda repo: repo.get_issue(1).edit(state="closed"),
    "reopen": lambda repo: repo.get_issue(2).edit(state="open"),
}
