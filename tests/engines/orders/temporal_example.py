import asyncio
from datetime import timedelta
from pathlib import Path

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

import amends
from amends.integrations.temporal import AmendsPlugin


@activity.defn
async def reserve_seat(flight: str, request_id: str = "") -> str:
    reservation = Path(f"{request_id}.seat")
    await asyncio.to_thread(reservation.write_text, flight)  # stands for a service that takes idempotency keys
    return reservation.name


@workflow.defn
class Trip:
    @workflow.run
    async def run(self, flight: str) -> None:
        await workflow.execute_activity(reserve_seat, flight, start_to_close_timeout=timedelta(minutes=1))
        raise ApplicationError("no hotel")  # the seat is released


seat = amends.contract("reserve_seat", effect="compensable", key_argument="request_id")


@seat.undo(arguments={"reservation": "output"}, idempotency="natural", commutes=True)
def release_seat(reservation: str) -> None:
    Path(reservation).unlink(missing_ok=True)


def build_worker(client: Client) -> Worker:
    plugin = AmendsPlugin(contracts=[seat])
    return Worker(client, task_queue="trips", workflows=[Trip], activities=[reserve_seat], plugins=[plugin])
