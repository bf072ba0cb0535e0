"""PyGithub on the GitHub mock."""

import github
import urllib3
from tests.differential.vendors.base import Family, HttpVendor, Residue, Selector, prefixed
from tests.services.catalog import github_mock


class GitHub(HttpVendor):
    name, host, token = "github", "api.github.com", github_mock.TOKEN
    create_double = github_mock.GitHub

    def create_clients(self, *, retries, is_colleague):
        client = github.Github(
            base_url=self.front.url,
            auth=github.Auth.Token(github_mock.OTHER_TOKEN if is_colleague else self.token),
            retry=urllib3.Retry(total=retries, allowed_methods=None) if retries else None,
            seconds_between_requests=None,
            seconds_between_writes=None,
            lazy=True,
        )
        return {"github": client, "repo": client.get_repo("acme/shop")}

    def read(self):
        mock = self.front.answer
        for number, each in mock.issues.items():
            fields = {name: each.get(name) for name in ("title", "body", "state", "merged")}
            fields |= prefixed("label", {label["name"]: True for label in each["labels"]})
            fields["reviews"] = len(mock.reviews[number]) or None
            yield "pull" if "pull_request" in each else "issue", number, fields
        for id, each in mock.comments.items():
            yield "comment", (int(each["issue"]), id), {"body": each["body"], "likes": len(mock.reactions[id]) or None}
        for name, sha in mock.refs.items():
            yield "branch", name.removeprefix("heads/"), {"sha": sha, "is_main": name == "heads/main" or None}

    @staticmethod
    def is_live(_kind, fields):
        return fields.get("state") != "closed"


def _is_closed(wanted):
    return lambda kind, _field, fields: kind == wanted and fields["state"] == "closed" and not fields.get("merged")


RESIDUES = (
    Residue("the closed issue", _is_closed("issue")),
    Residue("the closed pull request", _is_closed("pull")),
    Residue("the pull requests that the deletion closed", lambda kind, field, _: (kind, field) == ("pull", "state")),
)

_COMMENT = "comments.create: repo.get_issue($issue).create_comment($text)"
_EDIT = "comments.update: $comment.edit($text)"
_DELETE = "comments.delete: $comment.delete()"
_OPEN = "issues.create: repo.create_issue($name, $text)"
_REWRITE = "issues.update: repo.get_issue($issue).edit(body=$text)"

ISSUES = Family(
    "issues",
    "github",
    setup=("repo.create_issue('Leak', 'data-issue', labels=['a'])", "repo.get_issue(1).create_comment('data-comment')"),
    calls=(
        _OPEN,
        _REWRITE,
        "issues.update: repo.get_issue($issue).edit(title=$name, labels=[$name])",
        "issues.update: repo.get_issue($issue).edit(state='closed')",
        "issues.add_labels: repo.get_issue($issue).add_to_labels($name, 'b')",
        _COMMENT,
        _EDIT,
        _DELETE,
        "harmless: github.render_markdown($text)",
    ),
    foreign=("$comment.create_reaction('+1')",),
    selectors={
        "issue": Selector("issue"),
        "comment": Selector("comment", render=lambda id, _: f"repo.get_issue({id[0]}).get_comment({id[1]})"),
    },
    sources=(("$comment.body", _DELETE),),
    sinks=(_OPEN, _COMMENT, _EDIT, _REWRITE),
)

BRANCHES = Family(
    "branches",
    "github",
    setup=("repo.create_pull('main', 'old', title='Fix')", "repo.create_git_ref('refs/heads/a', 'a' * 40)"),
    calls=(
        "refs.create: repo.create_git_ref('refs/heads/' + $name, 'a' * 40)",
        "refs.update: repo.get_git_ref('heads/' + $branch).edit($name * 40)",
        "refs.delete: repo.get_git_ref('heads/' + $branch).delete()",
        "pulls.create: repo.create_pull('main', $branch, title=$name, body=$text)",
        "pulls.update: repo.get_pull($pull).edit(title=$name, body=$text)",
        "pulls.merge: repo.get_pull($pull).merge()",
        "git_objects.create: repo.create_git_blob($text, 'utf-8')",
    ),
    foreign=("repo.get_pull($pull).create_review(body=$text, event='COMMENT')",),
    selectors={
        "branch": Selector("branch", lambda fields: not fields.get("is_main")),
        "pull": Selector("pull", lambda fields: fields["state"] == "open"),
    },
)
