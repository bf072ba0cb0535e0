"""The services that programs run on, and their state as plain facts.

A state maps an object's label to its fields, and a fact is a label with a field's name. A label says which action made
the object, so it is the same in two runs of a program although the services' ids differ. A field whose name starts with
"+" is a sum, to which several actors can add. Every object has the field "exists".
"""

import contextlib
import hashlib
import itertools
import random
import string
import warnings
from typing import NamedTuple
from unittest.mock import patch

from tests.differential.vendors.catalog import FAMILIES, VENDORS

SETUP = "old"


class Label(NamedTuple):
    vendor: str
    kind: str
    maker: str
    number: int

    def __str__(self):
        return f"{self.kind} {self.maker}.{self.number}"


class NoSuchObjectError(Exception):
    """No object fits one of an action's placeholders, so the action is skipped."""


class World(contextlib.ExitStack):
    """Starts each vendor's server on first use, and stops it on exit.

    Attributes:
        ids: The service's id for each label.
        used: The labels that the program's actions have named so far.
    """

    def __init__(self):
        super().__init__()
        self._started, self._labels = {}, {}
        self.vendors, self.ids, self.used = {}, {}, set()

    def __enter__(self):
        self.enter_context(patch("stripe.enable_telemetry", False))
        self.enter_context(patch("stripe._http_client.HTTPClient._sleep_time_seconds", return_value=0))
        self.enter_context(warnings.catch_warnings())
        warnings.filterwarnings("ignore", "Could not find AMI")
        return self

    def reset(self, families):
        """Empty the services of some families."""
        self.vendors, self._labels, self.ids, self.used = {}, {}, {}, set()
        for name in sorted({FAMILIES[each].vendor for each in families}):
            if name not in self._started:
                self._started[name] = VENDORS[name]()
                self._started[name].start(self)
            self.vendors[name] = self._started[name]
            self.vendors[name].reset([each for each in families if FAMILIES[each].vendor == name])

    def create_clients(self, *, retries=0, is_colleague=False):
        """Return the names that a line can use."""
        each = (vendor.create_clients(retries=retries, is_colleague=is_colleague) for vendor in self.vendors.values())
        return {name: client for clients in each for name, client in clients.items()}

    def read(self, maker):
        """Return the state. Objects that were never seen before are labelled as made by `maker`."""
        state = {}
        for name, vendor in self.vendors.items():
            for kind, id, fields in vendor.read():
                if (name, kind, id) not in self._labels:
                    labels = (Label(name, kind, maker, number) for number in itertools.count(1))
                    label = self._labels[name, kind, id] = next(each for each in labels if each not in self.ids)
                    self.ids[label] = id
                present = {field: value for field, value in fields.items() if value is not None}
                state[self._labels[name, kind, id]] = {"exists": True, **present}
        return state


class Draw(dict):
    """The source text for each placeholder of an action.

    Attributes:
        named: The labels of the objects that the action names.
        containers: The tables and buckets that hold them. An id that is a tuple starts with its container's.
    """

    def __init__(self, action, world, state):
        rng, seed = random.Random(action.seed), action.seed
        name, other_name = rng.sample("abc", 2)
        key = f"'cart-{seed}'" if action.has_key else None
        super().__init__(
            name=repr(name),
            other_name=repr(other_name),
            text=f"'data-{seed}'",
            amount=rng.choice((100, 200, 300)),
            key=f", {{'idempotency_key': {key}}}" if key else "",
            client_token=f", ClientToken={key}" if key else "",
            request_token=f", ClientRequestToken={key}" if key else "",
        )
        self._seed, self._world, self._state, self._selectors = seed, world, state, {}
        self.named, self.containers, self._foundations = set(), set(), {}

    def fill(self, line):
        self._selectors = FAMILIES[line.family].selectors
        return string.Template(line.template).substitute(self)

    def find_built_on(self, line):
        """Return the labels of the objects that a filled line's effect depends on."""
        placeholders = string.Template(line.template).get_identifiers()
        return {label for name, label in self._foundations.items() if name in placeholders}

    def __missing__(self, placeholder):
        selector = self._selectors[placeholder]
        fitting = [
            each for each, fields in self._state.items() if each.kind == selector.kind and selector.where(fields)
        ]
        if not fitting:
            raise NoSuchObjectError(placeholder)
        label = min(fitting, key=self._rank)
        self.named.add(label)
        if selector.is_built_on:
            self._foundations[placeholder] = label
        if isinstance(id := self._world.ids[label], tuple):
            self.containers |= {each for each in self._state if self._world.ids[each] == id[0]}
        self[placeholder] = selector.render(id, self._state[label])
        return self[placeholder]

    def _rank(self, label):
        """Prefer objects that the program has made or used. Removing others keeps the choice, which helps shrinking."""
        rank = int.from_bytes(hashlib.sha256(f"{self._seed} {label}".encode()).digest()[:4])
        return rank * (1 if label.maker != SETUP else 2 if label in self._world.used else 4)
