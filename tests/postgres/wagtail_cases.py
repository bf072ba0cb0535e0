"""Jobs of the real Wagtail in workflows that fail. test_wagtail.py runs these cases in Wagtail's environment.

Each case has two copies of one site. The control has no amends and gets only the editor's work. After the rollback,
every row of the other copy must equal the control's, unless an incident is open.

Wagtail weights a search entry by the length of its title, in `title_norm`. Saving any page also rewrites the entries
whose titles had exactly the average length, which is two words here. Only the last case publishes such a title.
"""

import contextvars
import os
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from unittest.mock import patch
from urllib.parse import urlsplit
from uuid import NAMESPACE_URL, uuid5

import django
import pytest
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import connection, transaction
from tests.postgres.databases import Database

from amends.integrations import intercept
from amends.integrations.postgres import steps
from amends.testing import Sandbox

URL = urlsplit(os.environ["WAGTAIL_DATABASE_URL"])
TEMPLATE = f"{URL.path[1:]}_wagtail"
ADDRESS = {"HOST": URL.hostname, "PORT": URL.port, "USER": URL.username, "NAME": TEMPLATE}
WAGTAIL_APPS = ["wagtail", "wagtail.admin", "wagtail.users", "wagtail.search", "wagtail.contrib.redirects"]

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **ADDRESS}},
    INSTALLED_APPS=[
        *WAGTAIL_APPS,
        "taggit",
        *(f"django.contrib.{app}" for app in ("auth", "contenttypes", "postgres")),
    ],
    CACHES={"default": {"BACKEND": "django.core.cache.backends.dummy.DummyCache"}},  # the copies must share nothing
    ROOT_URLCONF="wagtail.urls",
    ALLOWED_HOSTS=["localhost"],
    STATIC_URL="/static/",
    SECRET_KEY="test",
)
django.setup()
Page = apps.get_model("wagtailcore.Page")


class Server:
    """The PostgreSQL that the parent process has started."""

    def url(self, name):
        return URL._replace(path=f"/{name}").geturl()


def page(slug):
    return Page.objects.get(slug=slug)


def publish(parent, slug):
    child = Page(title=slug.replace("-", " "), slug=slug, live=False, translation_key=uuid5(NAMESPACE_URL, slug))
    page(parent).add_child(instance=child)
    child.save_revision().publish()


def revise(slug, **fields):
    draft = page(slug)
    for name, value in fields.items():
        setattr(draft, name, value)
    draft.save_revision().publish()


JOBS = {
    "publish": lambda: publish("news", "sale"),
    "rename": lambda: revise("launch", title="Relaunch"),
    "move": lambda: page("launch").move(page("archive"), pos="last-child"),
    "copy": lambda: page("news").copy(recursive=True, to=page("archive")),
    "delete": lambda: page("news").delete(),
}


def connect_to(database):
    connection.close()
    connection.settings_dict["NAME"] = database.name


def publish_as_editor(database, parent):
    """Publish a page on another connection, outside the workflow, with the same ids and times in either copy."""

    def edit():
        connect_to(database)
        try:
            publish(parent, "interview")
        finally:
            connection.close()

    # The job has used up ids in only one of the copies.
    database.run(
        "select setval(oid, 10000) from pg_class where relkind = 'S' and relnamespace = 'public'::regnamespace"
    )
    now = datetime(2030, 1, 1, tzinfo=UTC)
    with patch("django.utils.timezone.now", return_value=now), ThreadPoolExecutor(1) as thread:
        thread.submit(contextvars.Context().run, edit).result()
    # The weight of the editor's own entry was computed from all titles, including the job's.
    database.run("update wagtailsearch_indexentry set title_norm = 2 where id > 10000")


@pytest.fixture(scope="module")
def admin():
    """A connection that can copy the template, in which Wagtail is migrated and has a few pages."""
    with Database(Server(), "postgres") as admin:
        admin.run(f"create database {TEMPLATE}")
        call_command("migrate", verbosity=0)
        for slug in ("six-simple-ways-toward-better-bread", "news", "archive", "team"):
            publish("home", slug)
        publish("news", "launch")
        connection.close()
        yield admin
        admin.run(f"drop database {TEMPLATE}")


def copy_template(admin, name):
    admin.run(f"create database {name} template {TEMPLATE} strategy file_copy")
    with Database(admin.server, name) as database:
        yield database
    connection.close()
    admin.run(f"drop database {name} with (force)")


@pytest.fixture
def site(admin):
    yield from copy_template(admin, f"{TEMPLATE}_site")


@pytest.fixture
def control(admin):
    yield from copy_template(admin, f"{TEMPLATE}_control")


@pytest.fixture
def sandbox(site, monkeypatch):
    monkeypatch.setenv("AMENDS_POSTGRES__URL", site.url)
    monkeypatch.setattr(steps, "LEDGER_WITHIN_S", 120)  # for a loaded machine
    site.install()
    connect_to(site)
    with Sandbox(contracts=["postgres"]) as running, intercept(contracts=["postgres"]):
        yield running


@pytest.mark.parametrize("has_editor", [False, True], ids=["alone", "beside an editor"])
@pytest.mark.parametrize("job", JOBS)
def test_a_failed_job_leaves_only_the_editors_work(site, control, sandbox, job, has_editor):
    with sandbox.failing_workflow():
        JOBS[job]()
        if has_editor:
            publish_as_editor(site, "team")
        before_undo = site.contents()
    if has_editor:
        publish_as_editor(control, "team")
    assert [each.detail for each in sandbox.incidents()] == []
    assert before_undo != control.contents()
    assert site.contents() == control.contents()


@pytest.mark.parametrize("move", [JOBS["move"], transaction.atomic(JOBS["move"])], ids=["autocommit", "atomic"])
def test_a_moved_page_stays_if_an_editor_has_added_a_child(site, sandbox, move):
    with sandbox.failing_workflow():
        move()
        publish_as_editor(site, "launch")
    [incident] = [each for each in sandbox.incidents() if each.kind != "undo_withheld"]  # those are earlier steps
    assert incident.kind == "changed_since"
    assert "may rely on its unique path" in incident.detail
    assert [each.slug for each in page("interview").get_ancestors()] == ["root", "home", "archive", "launch"]
    assert not any(Page.find_problems())  # orphans, wrong depths and wrong counts of children
    assert page("launch").url_path == "/home/archive/launch/"


def test_a_new_page_stays_if_an_editors_save_has_changed_its_search_entry(site, sandbox):
    with sandbox.failing_workflow():
        publish("news", "summer-sale")
        publish_as_editor(site, "team")
    details = [each.detail for each in sandbox.incidents() if each.kind == "changed_since"]
    assert any("title_norm" in each for each in details), details
    assert not page("summer-sale").live  # publishing was a later transaction, which is undone
    assert not any(Page.find_problems())
