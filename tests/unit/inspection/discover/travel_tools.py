"""Tools without contracts. Run as a program, this is a stdio MCP server that keeps its rooms in a folder."""

import sys
from pathlib import Path

from pydantic import BaseModel

BOOKED = {}


class Room(BaseModel):
    id: int
    city: str


def search_flights(city: str) -> list[str]:
    return [city]


def book_flight(city: str):
    BOOKED["F1"] = city
    return {"confirmation_id": "F1", "city": city}


def cancel_flight(confirmation_id: str, reason: str = "") -> None:
    del BOOKED[confirmation_id]


async def reserve_room(city: str) -> Room:
    BOOKED[7] = city
    return Room(id=7, city=city)


async def cancel_room_reservation(reservation_id: int) -> None:
    del BOOKED[reservation_id]


def hire_car(city: str) -> Room:
    BOOKED[9] = city
    return Room(id=9, city=city)


def give_back(car: int) -> None:
    del BOOKED[car]


def send_email(to: str) -> None: ...


def update_profile(name: str) -> None: ...


if __name__ == "__main__":
    from mcp.server import MCPServer

    server, folder = MCPServer("hotel", log_level="CRITICAL"), Path(sys.argv[1])

    @server.tool()
    def create_room(city: str) -> Room:
        (folder / "7").write_text(city)
        return Room(id=7, city=city)

    @server.tool()
    def delete_room(room_id: int) -> None:
        (folder / str(room_id)).unlink()

    server.run()
