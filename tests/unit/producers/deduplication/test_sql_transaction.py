"""Which statements may change rows."""

import pytest

from amends.producers.deduplication.sql_transaction import calls_function, is_write


@pytest.mark.parametrize(
    "sql",
    [
        "-- name: place\nselect generate_invoice(7)",
        "select coalesce(place_order(7), 0)",
        "select (place_order(7)).*",
        "select place_order(7)",
        "SELECT shop.place_order(%(item)s) AS place_order_1",
        'select "PlaceOrder" ($1, now())',
        "select id from place_order(7)",
        "select place_order((select max(id) from carts), extract(day from now()))",
        "with placed as (select place_order(id) from carts) select * from placed",
        "set local lock_timeout = 0; select now(), place_order(7)",
    ],
)
def test_a_possible_write(sql):
    assert (is_write(sql), calls_function(sql)) == (False, True)


@pytest.mark.parametrize(
    "sql",
    [
        "select count(*)\nfrom orders",
        "select coalesce((select sum(price) from lines), 0) from orders where id in (1, 2) for update",
        "select exists(select 1 from orders)",
        "select * from (select 1) as one",
        "select id from orders where name is distinct from lower($1) /* for the update */",
        "select id from orders where (a = %(a)s or not (b)) limit %(limit)s",
        "select now()",
        "select pg_catalog.version()",
        "select pg_advisory_xact_lock(7)",
        "select 'place_order(7)'",
        "select alter_ego, created from grants",
        "create temporary table scratch as select 1",
    ],
)
def test_a_read(sql):
    assert (is_write(sql), calls_function(sql)) == (False, False)


@pytest.mark.parametrize(
    "sql",
    [
        "truncate staging",
        "set local lock_timeout = 0; CREATE SCHEMA tenant_7",
        "alter table orders add note text",
        "grant select on orders to ada",
        "refresh materialized view totals",
        "notify jobs, '7'",
        "select pg_notify('jobs', '7')",
    ],
)
def test_a_write_that_names_no_row(sql):
    assert is_write(sql)
