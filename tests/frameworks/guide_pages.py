"""Runs the example that the manual shows for a framework."""

import asyncio
import re
import runpy
import sys
from pathlib import Path

import pytest
from tests.frameworks import travel
from tests.frameworks.driver import Script
from tests.frameworks.trips import car, flight

from amends.integrations import RolledBack

HERE = Path(__file__).parent
MODELS = """
from tests.frameworks.driver import Script
from tests.frameworks.drivers.{name} import ScriptedModel
from tests.frameworks.trips import ModelDown, flight, hotel

model = ScriptedModel(script=Script(flight(), flight(), "Booked!", hotel(), ModelDown()))
"""


def write_served_example(name, folder, file):
    """Write `examples/<name>_served.py` as `file`, and its imports. One turn repeats a flight, and the next fails."""
    (folder / file).parent.mkdir(exist_ok=True)
    (folder / file).write_text((HERE / "examples" / f"{name}_served.py").read_text())
    (folder / "travel_models.py").write_text(MODELS.format(name=name))
    (folder / "travel_tools.py").write_text("from tests.frameworks.travel import *")


def check_example(name, new_model, world, monkeypatch):
    """Check that the page shows `examples/<name>_trip.py`, and that its `book_trip(model)` is protected."""
    example = HERE / "examples" / f"{name}_trip.py"
    page = (HERE.parents[1] / "docs/reference/frameworks.md").read_text()
    assert example.read_text() in re.findall(r"```python framework\n(.*?)```", page, re.DOTALL)
    monkeypatch.setitem(sys.modules, "travel_tools", travel)
    book_trip = runpy.run_path(str(example))["book_trip"]
    assert asyncio.run(book_trip(new_model(Script(flight("Oslo"), car("Avis"), "Booked.")))).strip() == "Booked."
    with pytest.raises((RolledBack, travel.SoldOut)):
        asyncio.run(book_trip(new_model(Script(flight(), car("Full"), "Sorry."))))
    assert (world.booked(), world.cancelled()) == (["car Avis", "flight Oslo"], ["flight Rome"])
