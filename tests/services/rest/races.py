"""A generated workflow that fails, while a colleague writes between any two requests of the agent or the compensator.

After the rollback, the service must hold what it would without the workflow: the first data and the colleague's edits.
An incident can excuse a value that the agent has left on a contact that the colleague edited. It never excuses a
colleague's value that the rollback has overwritten. `_is_beyond_limits` lists the edits that the colleague avoids.
"""

import itertools
import os
from collections import defaultdict
from contextlib import contextmanager
from dataclasses import dataclass
from random import Random

import httpx
from tests.services.rest.servers import FaultyProxy

from amends.integrations import intercept
from amends.testing import Sandbox
from amends.tools.calling.exemption import exempt

FIRST, _, LAST = os.environ.get("REST_SEEDS", "0-15").partition("-")
SEEDS = range(int(FIRST), int(LAST or FIRST) + 1)


def connect(url, token):
    headers = {"Authorization": f"Basic {token}"}
    return httpx.Client(base_url=url, headers=headers, trust_env=False, verify=False, timeout=60)


@contextmanager
def protect(contacts, before_request=lambda _: None):
    """Yield a sandbox and the agent's client. `before_request` is called with the method of each request of either."""
    with (
        FaultyProxy(contacts, before_request) as proxy,
        Sandbox(connections={"crm": {"url": proxy.url, "token": contacts.token, "scheme": "Basic"}}) as box,
        intercept(contracts=[contacts.declare()], hosts={"crm.example": proxy.url}),
        connect(proxy.url, contacts.token) as agent,
    ):
        yield box, agent


@dataclass
class Call:
    """The agent's call in progress. A create has no key until its contact exists."""

    sent: dict
    key: tuple | None = None
    is_create: bool = False


class Race:
    """One story, in which the colleague makes at most `edits` edits."""

    def __init__(self, contacts, seed, edits):
        self.contacts = contacts
        self.shape = contacts.shape
        self.chance = Random(f"{self.shape} {seed}")
        self.edits_left = edits
        self.numbers = itertools.count()
        self.lines = [f"seed {seed}"]
        self.call = None
        self.without = {}  # each contact's first leaves, with the colleague's edits
        self.of_agent = defaultdict(set)  # by key and leaf, the agent's values since the colleague's last edit
        self.created = set()
        self.edited = set()
        self.incidents = []

    def play(self):
        """Return the problems that the service's data shows after the rollback."""
        first = self._invent("first", [leaf for leaf in self.contacts.leaves if leaf != "phone"])
        for tenant in self.shape.tenants:
            self.contacts.add((tenant, "ada"), first)
        self.without = self.contacts.read_all()
        with protect(self.contacts, self._before_request) as (box, agent):
            with box.failing_workflow():
                for _ in range(self.chance.randint(1, 4)):
                    self._act(agent)
                self.lines.append("rollback")
            self.incidents = [each.detail.splitlines()[0] for each in box.incidents()]
        assert "rollback" in self.lines, self.lines
        return list(self._find_problems())

    def _invent(self, author, leaves):
        return {leaf: f"{author}-{next(self.numbers)}" for leaf in leaves}

    def _act(self, agent):
        if self.chance.random() < 0.3:
            self.call = Call(self._invent("agent", self.contacts.leaves), is_create=True)
            tenant = self.chance.choice(self.shape.tenants)
            self.contacts.send_create(agent, tenant, self.call.sent).raise_for_status()
            self._note_creation()
        else:
            leaves = self.chance.sample(self.contacts.leaves, self.chance.randint(1, 3))
            self.call = Call(self._invent("agent", leaves), self.chance.choice(list(self.without)))
            if required := self.shape.required:  # as it is now, unless the call changes it
                self.call.sent.setdefault(required, self.contacts.read_all()[self.call.key][required])
            self.contacts.send_update(agent, self.call.key, self.call.sent).raise_for_status()
        self.call = None

    def _note_creation(self):
        with exempt():
            found = self.contacts.read_all()
        for key in found.keys() - self.without.keys():
            self.without[key] = found[key]
            self.created.add(key)
            self.call.key = key

    def _before_request(self, method):
        if self.edits_left and self.chance.random() < 0.25:
            with exempt():
                self._interfere(method)
        if self.call is None or method == "GET":
            self.lines.append(method)
            return
        self.lines.append(f"{method} {self.call.key} {self.call.sent}")
        cleared = dict.fromkeys(self.shape.list_cleared(self.call.sent))
        for leaf, value in (cleared | self.call.sent).items():
            self.of_agent[self.call.key, leaf].add(value)

    def _interfere(self, method):
        if self.call and self.call.is_create:
            self._note_creation()
        existing = self.contacts.read_all()
        key = self.chance.choice([each for each in self.without if each in existing])
        leaf = self.chance.choice(self.contacts.leaves)
        if self._is_beyond_limits(method, key, leaf):
            return
        edit = self._invent("colleague", [leaf])
        self.contacts.edit(key, edit)
        self.lines.append(f"edit {key} {edit}")
        self.without[key] |= edit
        self.of_agent[key, leaf].clear()
        self.edited.add(key)
        self.edits_left -= 1

    def _is_beyond_limits(self, method, key, leaf):
        """Whether an edit just before a request falls under "Limits" in docs/guide/rest-services.md."""
        is_write = method != "GET"
        if leaf == self.shape.masked:  # the mask may stay the same
            return True
        if self.call is None:
            return is_write and not self.shape.has_etags
        if key != self.call.key:
            return False
        if self.call.is_create:
            return self.shape.answer != "object"
        return is_write and leaf in (*self.call.sent, *self.shape.list_cleared(self.call.sent))

    def _find_problems(self):
        found = self.contacts.read_all()
        if self.incidents and not self.edited and not any(map(self._needs_operator, self.without)):
            yield "an undisturbed story needs an operator"
        for key in found.keys() - self.without.keys():
            yield f"the rollback has created {key}"
        for key in self.without:
            if key in found:
                yield from self._compare(key, found[key])
            elif key in self.edited or key not in self.created:
                yield f"{key} was deleted with the colleague's work"

    def _compare(self, key, found):
        expected = self.without[key]
        if key in self.created and not self.incidents:
            yield f"{key} remains without an incident"
        is_with_operator = self.incidents and (key in self.edited or self._needs_operator(key))
        for leaf in sorted(found.keys() | expected.keys()):
            value = found.get(leaf)
            is_excused = is_with_operator and value in self.of_agent[key, leaf]
            if value != expected.get(leaf) and not is_excused:
                yield f"{leaf} of {key} is {value} instead of {expected.get(leaf)}"

    def _needs_operator(self, key):
        return self._has_unseen_clearing(key) or self._has_written_beside_mask(key)

    def _has_written_beside_mask(self, key):
        """Whether a call has written the masked leaf, which its undo or a later one then cannot send."""
        return bool(self.of_agent[key, self.shape.masked])

    def _has_unseen_clearing(self, key):
        """Whether a call has cleared a leaf by omission, and nothing showed that. An operator then decides."""
        is_unseen = self.shape.stale_reads and self.shape.answer != "object"
        return is_unseen and any(None in self.of_agent[key, leaf] for leaf in self.contacts.leaves)
