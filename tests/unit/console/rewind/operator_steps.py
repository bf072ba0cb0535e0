"""What an operator reads and does in the console of a `bench`."""

import html
import re

from tests.support.console_pages import read_page

from amends.console.decisions.model import Action, ActionRequest, Target


def page_of(bench, incident):
    bench.sync()
    return read_page(bench.store, f"/incidents/{incident.incident_id}")


def text_of(bench, incident):
    return " ".join(html.unescape(re.sub(r"<[^>]*>", "", page_of(bench, incident))).split())


def list_lost(bench):
    bench.pipeline.work(1)
    bench.sync()
    return [(each.workflow_id, each.undone_by) for each in bench.store.lost_effects(bench.pipeline.now_ms)]


def undo(bench, name):
    bench.pipeline.pass_by(10)
    assert bench.service().perform(ActionRequest(Action.UNDO, Target.WORKFLOW, name, "wrong"), "ann").ok
    bench.pipeline.work(1)
    bench.pipeline.pass_by(10)
