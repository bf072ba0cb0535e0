"""A shop with jobs, chats and Undo, written from the manual of 0.9.0. Tests copy it to the processes' folder.

As a script, it is a worker. It takes rows from the table `work` of its books, and does each as a queue would, until
it has ended. It writes down how that went.
"""

import sqlite3
import sys
import threading
import time
from contextlib import closing, suppress

from amends.integrations import answering
from amends.integrations.tool_loop import protect
from amends.producers import undo, workflow
from amends.tools import KEY, Absent, AlreadyEnded, AlreadyRunning, LedgerUnavailable, Present, Step, compensable

TABLES = """
pragma journal_mode = wal;
create table payments (id integer primary key, key unique, item, cents);
create table work (id integer primary key, worker, action, item, state default 'new', took_s, errors);
"""
THREADS = 4


class Declined(Exception):  # noqa: N818
    pass


def query(sql, *values, books="books.db"):
    with closing(sqlite3.connect(books, timeout=60)) as db, db:
        return db.execute(sql, values).fetchall()


def pay(key, item, cents):
    query("insert or ignore into payments values (null, ?, ?, ?)", key, item, cents)
    return {"key": key}


@compensable("shop.charge", resources=["input.item"], key_ttl="24h", label="the payment for {item}")
def charge(item: str, *, key: str = KEY) -> dict:
    return pay(key, item, 100)


@charge.probe
def was_charged(step: Step) -> Present | Absent:
    is_paid = query("select 1 from payments where key = ?", step.key)
    return Present({"key": step.key}, evidence=f"key {step.key}") if is_paid else Absent()


@charge.undo(arguments={"item": "input.item"}, key_ttl="24h")
def refund(item: str, *, key: str = KEY) -> None:
    pay(key, item, -100)


@workflow.run("job-{item}", retry_within="30m", remember_for="14d", fail_on=(Declined,))
def job(item, error=None):
    charge(item)
    if error:
        raise error


tools = protect([charge], chat="keep", undo_for="24h")


def chat(item, error=None):
    with answering(f"message-{item}"), tools.task(thread=item) as task:
        task.call_tools([("charge", {"item": item}, "call-1")])
        if error:
            raise error
        task.finish("Paid!")


def act(action, item):
    match action:
        case "finish job":
            with suppress(AlreadyEnded):
                job(item)
        case "interrupt job":
            with suppress(ConnectionError):
                job(item, ConnectionError())
        case "give job up":
            with suppress(Declined):
                job(item, Declined())
        case "finish turn":
            chat(item)
        case "interrupt turn":
            with suppress(ConnectionError):
                chat(item, ConnectionError())
        case "undo turn":
            undo(f"message-{item}", thread=item, by="customer")
        case "pause workflow":
            with workflow(f"paused-{item}", on_existing="resume") as paused:
                charge(item)
                paused.leave_open("1h")
        case "resume workflow":
            with workflow(f"paused-{item}", on_existing="resume"):
                charge(item)
        case "plain workflow":
            with workflow(f"plain-{item}"):
                charge(item)


def deliver(action, item, tries_max):
    """Return the errors of the deliveries, and whether the last one has ended."""
    errors = []
    while len(errors) < tries_max:
        try:
            act(action, item)
            return errors, True
        except (LedgerUnavailable, AlreadyRunning) as error:
            errors.append(f"{type(error).__name__}: {error}")
            time.sleep(1)
        except Exception as error:
            return [*errors, repr(error)], False
    return errors, False


def work(worker, tries_max):
    claim = """update work set state = 'taken' where id = (select min(id) from work where state = 'new' and worker = ?)
               returning id, action, item"""
    while True:
        for id, action, item in query(claim, worker):
            began = time.monotonic()
            errors, has_ended = deliver(action, item, tries_max)
            result = ("done" if has_ended else "failed", time.monotonic() - began, "\n".join(errors), id)
            query("update work set state = ?, took_s = ?, errors = ? where id = ?", *result)
        time.sleep(0.05)


def main():
    """Serve the work of the worker that the first argument names, with so many tries for each as the second says."""
    for _ in range(THREADS):
        threading.Thread(target=work, args=(sys.argv[1], int(sys.argv[2]))).start()


if __name__ == "__main__":
    main()
