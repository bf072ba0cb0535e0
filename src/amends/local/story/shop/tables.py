"""The shop's tables, and the sale with which its checkout writes to them without amends."""

from __future__ import annotations

from amends.integrations.postgres.database import Database

PRODUCTS = ("mug", "kettle", "lamp", "chair")
TABLES = ("customers", "products", "orders")

SCHEMA = """
create table customers (name text primary key, is_active boolean not null);
create table products (name text primary key, price numeric(8, 2) not null, stock int not null);
create table orders (
    id serial primary key,
    customer text not null references customers on delete cascade,
    product text not null references products
);
insert into customers values ('Ada', true), ('Ben', false), ('Cleo', false);
insert into products values ('mug', 12, 500), ('kettle', 45, 500), ('lamp', 80, 500), ('chair', 240, 500);
insert into orders (customer, product)
select c.name, p.name from customers c, products p, generate_series(1, 250) order by 1, 2;
"""

_SUMMARY = """
select 'price of the ' || name, price::text from products
union all select 'items in stock', sum(stock)::text from products
union all select 'customers', count(*)::text from customers
union all select 'orders of ' || customer, count(*)::text from orders group by customer
order by 1
"""


def sell(database: Database, product: str) -> None:
    """Sell one item to Ada. This changes a row that the agent changes, and adds to a table that it deletes from."""
    with database.transaction():
        database.execute("update products set stock = stock - 1 where name = %s", [product])
        database.execute("insert into orders (customer, product) values ('Ada', %s)", [product])


def summarize(database: Database) -> dict[str, str]:
    """Return a few figures that show the state of the shop, by their labels."""
    return dict(database.execute(_SUMMARY).fetchall())


def read_rows(database: Database, tables: tuple[str, ...] = TABLES) -> set[str]:
    """Return the text of every row, after the name of its table."""
    query = " union all ".join(f"select '{table} ' || t::text from {table} t" for table in tables)  # noqa: S608
    return {row for (row,) in database.execute(query)}
