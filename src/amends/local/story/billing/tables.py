"""The billing tables, the customers in them, and the writes that record one renewal."""

from __future__ import annotations

from amends.integrations.postgres.database import Database
from amends.schemas._record import Record

GOOD_RELEASE = "prompt-v41"
BAD_RELEASE = "prompt-v42"
EACH = 200
"""The number of workflows of each release."""
TABLES = ("subscriptions", "invoices", "revenue")
COUNTERS = ("revenue.cents",)

_PRICES = (1_900, 4_900, 12_900)
_MARKETS = (("europe", "EUR"), ("europe", "EUR"), ("americas", "USD"), ("americas", "USD"), ("uk", "GBP"))
_SCHEMA = """
create table subscriptions (customer text primary key, state text not null, months_paid int not null);
create table invoices (customer text primary key references subscriptions, cents int not null, currency text not null);
create table revenue (currency text primary key, cents bigint not null);
insert into revenue values ('EUR', 0), ('GBP', 0), ('USD', 0);
"""


class Customer(Record):
    """A subscriber. The good release renews only those who are due, and the bad one those who have cancelled."""

    number: int
    has_cancelled: bool
    tenant: str
    currency: str
    cents: int

    @property
    def name(self) -> str:
        return f"customer-{self.number}"

    @property
    def workflow_id(self) -> str:
        return f"renew-{self.number}"

    @property
    def release(self) -> str:
        return BAD_RELEASE if self.has_cancelled else GOOD_RELEASE


CUSTOMERS = tuple(Customer(1001 + n, n % 2 == 1, *_MARKETS[n % 5], _PRICES[n % 3]) for n in range(2 * EACH))


def create_tables(database: Database) -> None:
    """Create the tables, with every customer's subscription."""
    database.execute(_SCHEMA)
    database.execute(
        "insert into subscriptions select unnest(%s::text[]), unnest(%s::text[]), 6",
        [[each.name for each in CUSTOMERS], ["cancelled" if each.has_cancelled else "due" for each in CUSTOMERS]],
    )


def record_renewal(database: Database, customer: Customer) -> None:
    """Extend a subscription, write its invoice and add to the revenue, which both releases share."""
    name = customer.name
    cents = customer.cents
    currency = customer.currency
    with database.transaction():
        database.execute(
            "update subscriptions set state = 'active', months_paid = months_paid + 1 where customer = %s", [name]
        )
        database.execute("insert into invoices values (%s, %s, %s)", [name, cents, currency])
        database.execute("update revenue set cents = cents + %s where currency = %s", [cents, currency])


def summarize(database: Database) -> dict[str, str]:
    """Return a few figures that show the state of the tables, by their labels."""
    query = """
    select state || ' customers', count(*)::text from subscriptions group by state
    union all select 'invoices', count(*)::text from invoices
    union all select 'revenue in ' || currency, to_char(cents / 100.0, 'FM999,990.00') from revenue
    order by 1
    """
    return dict(database.execute(query).fetchall())
