"""`amends.sql` needs no other set-up. Its interception stays on, so the program has a process of its own."""

import os
import subprocess
import sys

PROGRAM = """
import os
import psycopg
import amends

URL = os.environ["AMENDS_POSTGRES__URL"]
paid = set()

@amends.sql("the order {id}")
def place(id: int) -> None:
    with psycopg.connect(URL) as database:
        database.execute("insert into orders values (%s)", [id])

@place.verify(guards=True)
def check(id: int) -> amends.InUse | amends.StillThere:
    return amends.InUse("it is paid") if id in paid else amends.StillThere()

chat = amends.chat([place])
with amends.Sandbox(contracts=["postgres"]):
    paid.add(2)
    for id in (1, 2):
        with chat.turn(f"user-{id}", "m1") as task:
            task.call_tools([("place", {"id": id}, "call-1")])
            task.finish("Placed.")
        receipt = amends.undo("m1", thread=f"user-{id}")
        print(receipt.text() if receipt.is_undone else receipt.refusal)
"""


def test_undo_deletes_the_row_unless_its_guard_objects(database, tmp_path):
    database.run("create table orders (id int primary key)")
    database.install()
    (tmp_path / "shop.py").write_text(PROGRAM)
    variables = os.environ | {"AMENDS_POSTGRES__URL": database.url}
    output = subprocess.check_output([sys.executable, "shop.py"], cwd=tmp_path, env=variables, text=True)
    assert output.splitlines() == ["Undone: the order 1.", "changed"]
    assert database.run("select id from orders") == [(2,)]
