"""What the pages of the lists share: their parameters, and the orders that they offer.

The lists of workflows, incidents, dead letters and approvals share these controls:

- A column's heading sorts all pages. Amounts are sorted within one currency, which you choose under "Period and order".
- "Period and order" filters by time, in UTC. The end is excluded.
- The rows' checkboxes preview a bulk action on the selected incidents or dead letters, or a rewind of the selected
  workflows. Approvals are decided one at a time.
- "Download CSV" saves the whole filtered list, with one column per currency. More than 20,000 rows are an error.

On a page, the amounts of rows can overlap: a parent includes its children, and two incidents can concern one call. A
download has each call's amount in only one row, so you can add up its columns; `shown_in_list` has the page's text.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Annotated

from fastapi import Depends, Request

from amends.console.store import Store
from amends.console.views.lists.order import AMOUNT, NEWEST_FIRST, TIME, Order, parse_order
from amends.console.views.lists.period import Period, parse_period
from amends.console.views.money import Money
from amends.schemas._record import Record

_LABELS = {TIME: ("Oldest first", "Newest first"), "calls": ("Fewest calls", "Most calls")}


class ListRequest(Record):
    """The parameters that every list takes."""

    period: Period
    sort: str
    after: str | None
    is_download: bool


def _read_request(
    request: Request, since: str = "", until: str = "", sort: str = "", after: str | None = None
) -> ListRequest:
    return ListRequest(parse_period(since, until), sort, after, request.url.path.endswith(".csv"))


Listed = Annotated[ListRequest, Depends(_read_request)]


class Sorting(Record):
    """The order of a page, and the other orders that it offers."""

    order: Order
    keys: Sequence[str]
    currencies: Sequence[str] = ()  # the one that the heading of the amounts sorts by comes first

    @classmethod
    def parse(cls, listed: ListRequest, keys: Sequence[str]) -> Sorting:
        return cls(parse_order(listed.sort, keys), keys)

    def with_currencies(self, store: Store, shown: Iterable[Iterable[Money]]) -> Sorting:
        """Offer the currencies of the page's rows, most frequent first, and all others in which money is at stake."""
        counts = Counter(money.currency for amounts in shown for money in amounts)
        chosen = [self.order.currency] if self.order.key == AMOUNT else []
        currencies = dict.fromkeys([*chosen, *(name for name, _ in counts.most_common()), *store.currencies()])
        return Sorting(self.order, self.keys, tuple(currencies))

    def follow(self, key: str) -> Order | None:
        """Return the order that a click on the heading of a column chooses, or None if there is nothing to sort."""
        if key == self.order.key:
            return Order(key, not self.order.is_descending, self.order.currency)
        if key == AMOUNT:
            return Order(key, True, self.currencies[0]) if self.currencies else None
        return Order(key, key in _LABELS)

    def list_choices(self) -> dict[str, str]:
        """Return the options of the filter form, which is the only way to sort on a phone."""
        orders = [NEWEST_FIRST, Order(TIME, False)]
        orders += [Order(key, key in _LABELS) for key in self.keys if key not in (TIME, AMOUNT)]
        orders += [Order(AMOUNT, True, currency) for currency in sorted(self.currencies)]
        return {str(order): _describe(order) for order in (*orders, self.order)}


def _describe(order: Order) -> str:
    if order.key == AMOUNT:
        return f"{'Largest' if order.is_descending else 'Smallest'} in {order.currency or 'no currency'}"
    name = order.key.capitalize()
    return _LABELS.get(order.key, (f"{name}, A to Z", f"{name}, Z to A"))[order.is_descending]
