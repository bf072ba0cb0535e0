"""Writes with Django in a workflow that fails. Its arguments are the driver and the database's URL."""

import sys
from contextlib import suppress
from urllib.parse import urlsplit

import django
from django.conf import settings
from django.db import IntegrityError, connection, models, transaction

from amends.integrations import intercept
from amends.testing import Sandbox


def main(driver, url):
    if driver == "psycopg2":
        sys.modules["psycopg"] = None
    address = {"HOST": url.hostname, "PORT": url.port, "USER": url.username, "NAME": url.path[1:]}
    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **address}})
    django.setup()
    print(connection.Database.__name__)
    if driver == "psycopg2":
        del sys.modules["psycopg"]  # the undo needs it

    class Item(models.Model):
        id = models.IntegerField(primary_key=True)
        n = models.IntegerField()

        class Meta:
            app_label, db_table = "shop", "items"

    with Sandbox(contracts=["postgres"]) as sandbox, intercept(contracts=["postgres"]):
        with sandbox.failing_workflow():
            assert Item.objects.filter(id=1).update(n=1) == 1
            with transaction.atomic():
                with suppress(IntegrityError), transaction.atomic():
                    Item.objects.create(id=6, n=6)
                    Item.objects.create(id=1, n=9)
                Item.objects.bulk_create([Item(id=4, n=4), Item(id=5, n=5)])
                connection.check_constraints()  # SET CONSTRAINTS ALL IMMEDIATE
                Item.objects.update_or_create(id=2, defaults={"n": 2})
            with suppress(KeyError), transaction.atomic():
                Item.objects.all().delete()
                raise KeyError
            Item.objects.get(id=3).delete()
            print([item.n for item in Item.objects.order_by("id").iterator()])
        print(f"{len(sandbox.undone())} steps, {len(sandbox.incidents())} incidents")


if __name__ == "__main__":
    main(sys.argv[1], urlsplit(sys.argv[2]))
