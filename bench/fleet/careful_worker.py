"""The best control: a saga that a careful engineer has written for this one job, without amends.

A table keeps each job's first choice and its progress, so a retry neither chooses again nor repeats a finished call. A
job that is given up is marked before it is taken back, so the queue's retries finish an interrupted cleanup.
"""

from __future__ import annotations

from dataclasses import replace

import httpx

from bench.fleet.application import BOOKINGS, CHARGES, Tools, send
from bench.fleet.delivery import Delivery, FinalError, RunError
from bench.fleet.scenario import Action, Job
from bench.fleet.workers import Worker
from bench.fleet.world import World

SCHEMA = "create table jobs (id text primary key, offer int, done text[] default '{}', is_given_up bool default false)"


class CarefulWorker(Worker):
    def __init__(self, tools: Tools) -> None:
        super().__init__(tools)
        self._execute = World.current.database.execute
        self._execute(SCHEMA)

    def run(self, delivery: Delivery) -> None:
        job = delivery.job
        self._execute("insert into jobs values (%s, %s) on conflict do nothing", [job.id, delivery.offer])
        [record] = self._execute("select * from jobs where id = %s", [job.id])
        if len(record["done"]) == len(job.actions) and not record["is_given_up"]:
            return
        try:
            if record["is_given_up"]:
                raise FinalError("an earlier delivery has given the job up")
            super().run(replace(delivery, offer=record["offer"]))
        except (FinalError, RunError) as error:
            if isinstance(error, FinalError) or delivery.is_last:
                self.reject(job)
            raise

    def reject(self, job: Job) -> None:
        self._execute("update jobs set is_given_up = true where id = %s", [job.id])
        _take_back(job)

    def _call(self, delivery: Delivery, action: Action) -> str | None:
        values = [action.value, delivery.job.id]
        if self._execute("select from jobs where %s = any(done) and id = %s", values).rowcount:
            return None
        error = super()._call(delivery, action)
        if error is None:
            self._execute("update jobs set done = array_append(done, %s) where id = %s", values)
        return error


def _take_back(job: Job) -> None:
    """Undo what the services show, since an answer may have been lost. Leave what a colleague has changed."""
    with World.current.transaction() as database:
        if database.execute("delete from orders where job = %s and state = 'new' and note is null", [job.id]).rowcount:
            database.execute("update stock set reserved = reserved - 1")
    contact = f"{World.current.crm_url}/contacts/{job.id}"
    try:
        if Action.PLAN in job.actions and send("GET", contact)["plan"] == "pro":
            send("PATCH", contact, plan="basic")
        for action, url in ((Action.BOOK, BOOKINGS), (Action.CHARGE, CHARGES)):
            if action in job.actions:
                _cancel_all(f"{url}/{job.id}")
    except httpx.HTTPError as error:
        raise RunError("the cleanup needs another delivery") from error


def _cancel_all(url: str) -> None:
    for row in send("GET", url):
        if not row["is_cancelled"]:
            send("DELETE", f"{url}/{row['id']}")
