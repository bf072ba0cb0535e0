"""Uses the manual's server with an Undo button, over HTTP and in a browser, and judges it by the trips' files."""

import re
import runpy
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest
from fastapi import FastAPI
from fastapi.middleware.cors import CORSMiddleware
from fastapi.responses import HTMLResponse, RedirectResponse, Response
from playwright.sync_api import expect
from tests.console.browser.axe import find_violations
from tests.services.npm_packages import install
from tests.support import typescript
from tests.support.browser import open_page
from tests.support.guarded_app import serving

from amends.common.wording import notices
from amends.integrations import answering, read_outcome
from amends.integrations.tool_loop import protect
from amends.integrations.web import UndoRoutes
from amends.testing import Sandbox

GUIDE = Path(__file__).parents[2] / "docs" / "guide" / "undo.md"
POLICY = "default-src 'none'; script-src 'self'; connect-src 'self'; require-trusted-types-for 'script'"
HEAD = '<!doctype html><html lang="en"><meta name="color-scheme" content="light dark"><title>Chat</title>'
REACT = """
import { AmendsTurn } from 'amends/turn'
import { createRoot } from 'react-dom/client'
AmendsTurn.words.undo = 'Zurück'
AmendsTurn.words.describe = (it, notice) => `${it.state} ${notice?.text}`
const notice = { text: 'Hallo', beside_receipt: '', can_retry: false, items: [] }
createRoot(document.querySelector('div')!).render(
  <amends-turn key="1" className="card" message="Rome" routes="/amends" notice={notice} retry
    onamends-retry={(event) => { document.title = event.detail.message }} />)
// @ts-expect-error
const withoutMessage = <amends-turn />
"""


@pytest.fixture
def shop(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("shop.py").write_text(re.search(r"```python run\n(.*?)```", GUIDE.read_text("utf-8"), re.DOTALL)[1])
    shop = SimpleNamespace(**runpy.run_path("shop.py"), repairs=[])

    async def find_thread(request):
        return request.cookies.get("user")

    def repair(request, receipt):
        shop.repairs.append(receipt.text())

    shop.app.mount("/chats/{chat}/cards", UndoRoutes(find_thread, on_undo=repair, origins=["https://own.example"]))
    with (
        Sandbox() as shop.sandbox,
        serving(shop.app) as shop.url,
        httpx.Client(base_url=shop.url, headers={"Cookie": "user=ann"}, timeout=60, trust_env=False) as shop.http,
    ):
        yield shop


@pytest.fixture
def page(shop):
    with open_page() as page:
        page.context.add_cookies([{"name": "user", "value": "ann", "url": shop.url}])
        yield page


def show(page, shop, body, script="/chats/7/cards/turn.js"):
    html = f'{HEAD}<script type="module" src="{script}"></script><main><h1>Chat</h1>{body}</main>'
    shop.app.get("/")(lambda: HTMLResponse(html, headers={"Content-Security-Policy": POLICY}))
    page.goto(shop.url)


def say(shop, city):
    return shop.http.post("/chat", json={"id": city, "text": city}).raise_for_status().json()


def fail_after(tools, *cities):
    with suppress(ConnectionError), answering("Rome", raise_refusals=False) as turn, tools.task(thread="ann") as task:
        task.call_tools([("book", {"city": city}, city) for city in cities])
        raise ConnectionError
    return turn


def list_trips():
    return sorted(file.read_text() for file in Path().glob("*.trip"))


def test_a_refused_message_gets_a_notice(shop):
    say(shop, "Rome")
    duplicate = say(shop, "Rome")
    with shop.sandbox.ledger_down():
        down = say(shop, "Oslo")
    with shop.tools.task(thread="ann") as task:
        task.call_tools([("book", {"city": "Bern"}, "1")])
        busy = say(shop, "Riga")
        task.finish("Booked!")
    told = [
        (it["answer"], it["notice"]["items"][-1]["kind"], it["notice"]["can_retry"]) for it in (duplicate, down, busy)
    ]
    assert told == [("", "duplicate", False), ("", "not_started", True), ("", "busy", True)]
    assert list_trips() == ["Bern", "Rome"]


def test_a_resend_in_an_outage_does_not_deny_the_answered_turn(shop):
    say(shop, "Rome")
    with shop.sandbox.ledger_down():
        turn = fail_after(shop.tools, "Rome")
    outcome = read_outcome("Rome", thread="ann", turn=turn)
    assert (outcome.text(), outcome.can_retry) == ("Done: a trip to Rome.", False)


def test_a_card_drops_the_refusal_of_a_resend(shop, page):
    say(shop, "Rome")
    with shop.sandbox.ledger_down():
        notice = say(shop, "Rome")["notice"]
    show(page, shop, '<amends-turn message="Rome"></amends-turn>')
    page.locator("amends-turn").evaluate("(card, notice) => { card.notice = notice }", notice)
    expect(page.get_by_role("button", name="Undo")).to_be_visible()
    assert page.get_by_role("status").inner_text() == "Done: a trip to Rome."


def test_the_applications_own_error_is_raised(shop):
    with pytest.raises(ConnectionError), answering("1", raise_refusals=False), shop.tools.task(thread="ann"):
        raise ConnectionError


@pytest.mark.parametrize(
    ("chat", "cities", "text"),
    [
        ("keep", ["Rome"], "This request was interrupted. Done: a trip to Rome."),
        ("keep", [], "This request was interrupted."),
        (True, ["Rome"], "This request did not succeed. Undone: a trip to Rome."),
    ],
)
def test_an_unanswered_turn_reads_the_same_without_its_notice(shop, chat, cities, text):
    turn = fail_after(protect([shop.book], chat=chat, undo_for="1h"), *cities)
    for outcome in (read_outcome("Rome", thread="ann", turn=turn), read_outcome("Rome", thread="ann")):
        assert (outcome.text(), outcome.can_retry) == (text, True)
    say(shop, "Rome")
    retried = read_outcome("Rome", thread="ann")
    assert (retried.text(), retried.can_retry) == ("Done: a trip to Rome.", False)
    assert list_trips() == ["Rome"]


def test_an_interrupted_retry_names_its_work_once(shop):
    fail_after(shop.tools, "Rome")
    turn = fail_after(shop.tools)
    shop.http.post("/amends/undo", json={"message": "Rome"})
    assert read_outcome("Rome", thread="ann", turn=turn).text() == "Undone: a trip to Rome."


def test_only_the_users_own_page_can_undo(shop):
    def ask(headers=None, **more):
        return shop.http.post("/chats/7/cards/undo", json={"message": "Rome", **more}, headers=headers)

    say(shop, "Rome")
    for id in ("Rome", read_outcome("Rome", thread="ann").receipt.id, ""):
        answer = ask({"Cookie": "user=bob"}, message=id).json()
        assert (answer["refusal"], answer["changes"]) == ("unknown", [])
    assert ask({"Cookie": ""}).status_code == 401
    assert ask({"Sec-Fetch-Site": "same-site"}).status_code == 403
    assert ask({"Origin": "https://other.example"}).status_code == 403
    assert ask({"Content-Type": "text/plain"}).status_code == 415
    assert ask(message="x" * 40_000).status_code == 413
    assert ask(keep_later=True).status_code == 400
    assert (list_trips(), shop.repairs) == (["Rome"], [])

    answer = ask({"Origin": "https://own.example", "Sec-Fetch-Site": "cross-site"}).json()
    assert answer["changes"] == [{"label": "a trip to Rome", "state": "undone"}]
    assert (list_trips(), shop.repairs) == ([], ["Undone: a trip to Rome."])


def test_cards_work_by_keyboard_under_a_strict_policy_and_outlast_an_outage(shop, page):
    cities = ["Rome", "<b>Oslo</b>"]
    for city in cities:
        say(shop, city)
    posts = []
    page.on("request", lambda request: request.method == "POST" and posts.append(request.url))
    show(page, shop, "".join(f'<amends-turn message="{id}"></amends-turn>' for id in [*cities, *range(18)]))
    older, newer, unknown = (page.get_by_role("status").nth(number) for number in range(3))
    expect(older).to_contain_text("Done: a trip to Rome. A later request has made changes too.")
    expect(newer).to_have_text("Done: a trip to <b>Oslo</b>.")
    expect(unknown).to_be_empty()
    assert len(posts) == 1
    expect(older).to_have_attribute("aria-live", "off")
    assert find_violations(page) == []

    page.keyboard.press("Tab")
    page.keyboard.press("Enter")
    expect(newer).to_have_text("Undone: a trip to <b>Oslo</b>.")
    expect(newer).to_be_focused()
    expect(newer).to_have_attribute("aria-live", "polite")
    expect(page.get_by_role("button", name="Undo")).to_have_accessible_description("Done: a trip to Rome.")
    with shop.sandbox.ledger_down():
        page.get_by_role("button").click()
        expect(older).to_contain_text("could not be confirmed")
        page.reload()
        expect(older).to_contain_text("not available right now")
    expect(older).to_have_text("Done: a trip to Rome.")
    assert list_trips() == ["Rome"]


def test_a_card_logs_in_by_cookie_only_from_a_listed_origin_and_follows_no_redirect(shop, page):
    say(shop, "Rome")
    api = FastAPI()
    api.add_middleware(CORSMiddleware, allow_origins=[shop.url], allow_credentials=True, allow_methods=["POST"])
    api.mount("/listed", UndoRoutes(lambda request: request.cookies.get("user"), origins=[shop.url]))
    api.mount("/unlisted", UndoRoutes(lambda request: request.cookies.get("user")))
    api.post("/moved/outcomes")(lambda: RedirectResponse("/listed/outcomes"))
    with serving(api) as url:
        cards = [
            f'<amends-turn message="Rome" routes="{url}/{it}"></amends-turn>' for it in ("unlisted", "moved", "listed")
        ]
        html = f'<script type="module" src="/amends/turn.js"></script>{"".join(cards)}'
        shop.app.get("/")(lambda: HTMLResponse(html))
        page.goto(shop.url)
        unavailable = notices.STATES["unavailable"]
        expect(page.get_by_role("status")).to_have_text([unavailable, unavailable, "Done: a trip to Rome."])
        page.get_by_role("button").click()
        expect(page.get_by_role("status").last).to_have_text("Undone: a trip to Rome.")
        page.close()
    assert list_trips() == []


def test_the_application_hears_of_an_undo_that_ends_after_its_request(shop, page):
    say(shop, "Rome")
    show(page, shop, '<amends-turn message="Rome"></amends-turn>')
    page.evaluate("addEventListener('amends-undo', () => { document.title = 'Undone' })")
    shop.sandbox.fail_undo("trips.book", times=None)
    page.get_by_role("button").click()
    expect(page.get_by_role("status")).to_contain_text("Not undone yet")
    shop.sandbox.clear_faults()
    shop.sandbox.advance("10m")
    expect(page).to_have_title("Undone")
    assert (list_trips(), shop.repairs) == ([], ["Undone: a trip to Rome."])


def test_the_npm_packages_card_works_in_react_with_other_words(shop, page, tmp_path):
    react = {"react": "19.3.1", "react-dom": "19.3.1", "@types/react": "^19.3", "@types/react-dom": "^19.3"}
    modules = install({**react, "esbuild": "0.28.2"})
    shutil.unpack_archive(typescript.pack(tmp_path), "node_modules", filter="data")
    Path("node_modules/package").rename("node_modules/amends")
    subprocess.run([typescript.NODE, "-e", "import('amends/turn')"], check=True)  # as when a server renders the page
    compiler = [typescript.PACKAGE / "node_modules" / ".bin" / "tsc", "--noEmit", "--strict", "--jsx", "react-jsx"]
    subprocess.run([*compiler, "node_modules/amends/turn.d.ts"], check=True)  # in a project without React
    Path("node_modules/@types").symlink_to(modules / "@types")
    Path("page.tsx").write_text(REACT, "utf-8")
    subprocess.run([*compiler, "--skipLibCheck", "page.tsx"], check=True)
    command = [modules / ".bin" / "esbuild", "--bundle", "--format=esm", "--loader=tsx", "--jsx=automatic"]
    bundle = subprocess.check_output(command, input=REACT.encode(), env=typescript.environment(NODE_PATH=str(modules)))
    shop.app.get("/bundle.js")(lambda: Response(bundle, media_type="text/javascript"))
    fail_after(shop.tools, "Rome")
    show(page, shop, "<div></div>", "/bundle.js")
    expect(page.get_by_role("status")).to_have_text("interrupted Hallo")
    page.get_by_role("button", name="Retry").click()
    expect(page).to_have_title("Rome")
    page.get_by_role("button", name="Zurück").click()
    expect(page.get_by_role("status")).to_have_text("undone Hallo")
    assert list_trips() == []
