"""The overview describes a cause on one line, with something that its title does not say."""

from tests.support.console_pages import read_page

from amends.tools import irreversible


def test_a_cause_without_an_error_shows_why_it_opened(bench):
    @irreversible("shop.mail")
    def mail(order: str) -> None: ...

    incident = bench.fail("order", mail)
    bench.sync()
    page = read_page(bench.store, "/")
    assert incident.summary not in page
    assert incident.detail.removeprefix("Why: ")[:20] in page


def test_an_error_of_several_lines_is_shown_on_one(bench):
    def refuse(_order):
        raise PermissionError("the charge is disputed\nSee the docs")

    bench.bank.refund = refuse
    bench.fail("order", bench.bank.tool("shop.pay", refused_by=(PermissionError,)))
    bench.sync()
    assert "the charge is disputed See the docs" in read_page(bench.store, "/")
