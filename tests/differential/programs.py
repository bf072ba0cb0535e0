"""Generates programs from seeds. A program names no ids: each action chooses its objects when it runs."""

import random
import re
from dataclasses import dataclass, replace

from tests.differential.vendors.base import LOSE_REQUEST, LOSE_RESPONSE
from tests.differential.vendors.catalog import FAMILIES

KILL_BEFORE, KILL_AFTER = "kill before", "kill after"
SDK, PROGRAM = "the SDK", "the program"

_FAULTS = (LOSE_REQUEST, LOSE_REQUEST, LOSE_RESPONSE, LOSE_RESPONSE, LOSE_RESPONSE, KILL_BEFORE, KILL_AFTER)


@dataclass(frozen=True)
class Line:
    """One statement, with placeholders. `contract` is "" for a read, or for a call that only the second actor makes."""

    family: str
    contract: str
    template: str


@dataclass(frozen=True)
class Action:
    """A call, or a few that belong together, such as a move.

    Attributes:
        seed: Chooses the objects and values. Two actions with the same lines and seed make equal calls.
        is_colleague: The second actor has an account of its own. Otherwise it shares the agent's.
        uses_amends: The second actor makes the calls in a workflow of its own, which succeeds.
        has_key: The program passes its own idempotency key, which depends only on the seed.
        fault: What goes wrong in one of the lines.
        retried_by: Who repeats that line once.
        is_caught: The program catches the action's error and goes on.
    """

    lines: tuple[Line, ...]
    seed: int
    is_agent: bool = True
    is_colleague: bool = False
    has_key: bool = False
    fault: str | None = None
    retried_by: str | None = None
    is_caught: bool = False
    uses_amends: bool = False


@dataclass(frozen=True)
class Program:
    """A workflow, and what a second actor does around it.

    Attributes:
        body: The actions of both actors while the workflow is open.
        after: The second actor's actions after the workflow's end. The first comes before any undo, and each other
            one after one more round of undos.
        undo_fault: What happens to the first write of the rollback to each vendor.
    """

    body: tuple[Action, ...]
    before: tuple[Action, ...] = ()
    after: tuple[Action, ...] = ()
    fails: bool = True
    undo_fault: str | None = None

    @property
    def actions(self):
        return (*self.before, *self.body, *self.after)

    @property
    def families(self):
        return sorted({line.family for action in self.actions for line in action.lines})

    @property
    def is_undisturbed(self):
        return not self.undo_fault and all(each.is_agent and not each.fault for each in self.actions)


def parse_lines(family, call):
    """Return the lines of one of a family's calls."""
    found = (re.fullmatch(r"(?:([\w.]+): )?(.*)", each) for each in ((call,) if isinstance(call, str) else call))
    return tuple(Line(family.name, f"{family.vendor}.{each[1]}" if each[1] else "", each[2]) for each in found)


CALLS = tuple(parse_lines(family, call) for family in FAMILIES.values() for call in family.calls)


def generate(seed):
    """Return the program of a seed. Consecutive seeds feature each of `CALLS` in turn."""
    rng, featured = random.Random(seed), CALLS[seed % len(CALLS)]
    families = [FAMILIES[featured[0].family]] * 3
    if rng.random() < 0.25:
        families.append(rng.choice([each for each in FAMILIES.values() if each.name != "ec2"]))  # EC2 starts slowly
    has_faults, has_second_actor = rng.random() < 0.55, rng.random() < 0.75

    own = [featured, *(_choose_lines(rng, families) for _ in range(rng.randint(1, 3)))]
    rng.shuffle(own)
    body = []
    for lines in own:
        action = Action(lines, rng.randrange(10_000), has_key=rng.random() < 0.4, is_caught=rng.random() < 0.6)
        if has_faults and rng.random() < 0.45:
            action = replace(action, fault=rng.choice(_FAULTS), retried_by=rng.choice((None, SDK, PROGRAM)))
        body.append(action)
    if rng.random() < 0.15:
        body.append(replace(rng.choice(body), fault=None, retried_by=None))

    before, after, agents = [], [], list(body)
    for _ in range(rng.randint(2, 4) if has_second_actor else 0):
        action = _choose_foreign_action(rng, families, agents)
        is_twin = any(each.seed == action.seed for each in agents)
        place = rng.choices((before, body, after), (4 if is_twin else 0.5, 5, 4))[0]
        place.insert(rng.randint(min(1, len(place)), len(place)), action)
    undo_fault = rng.choice((LOSE_REQUEST, LOSE_RESPONSE)) if has_faults and rng.random() < 0.3 else None
    return Program(tuple(body), tuple(before), tuple(after), rng.random() < 0.75, undo_fault)


def _choose_lines(rng, families):
    family = rng.choice(families)
    sinks = [(each, sink) for each in families for sink in each.sinks]
    if not family.sources or rng.random() > 0.2:
        return parse_lines(family, rng.choice(family.calls))
    (read, destroy), (target, sink) = rng.choice(family.sources), rng.choice(sinks)
    writes = [*parse_lines(target, sink.replace("$text", "data")), *parse_lines(family, destroy)]
    return (Line(family.name, "", f"data = {read}"), *(writes if rng.random() < 0.7 else reversed(writes)))


def _choose_foreign_action(rng, families, agents):
    family, is_colleague, kind = rng.choice(families), rng.random() < 0.6, rng.random()
    if kind < 0.3:
        twin = rng.choice(agents)
        return Action(twin.lines, twin.seed, False, is_colleague, twin.has_key, uses_amends=kind < 0.2)
    lines = parse_lines(family, rng.choice(family.foreign if family.foreign and kind < 0.6 else family.calls))
    return Action(lines, rng.randrange(10_000), False, is_colleague)


def simplify(program):
    """Yield programs that are each one step simpler."""
    for part in ("after", "before", "body"):
        actions = getattr(program, part)
        for at in range(len(actions)):
            yield replace(program, **{part: (*actions[:at], *actions[at + 1 :])})
    if program.undo_fault:
        yield replace(program, undo_fault=None)
    for at, action in enumerate(program.body):
        for option, plain in (("fault", None), ("retried_by", None), ("has_key", False), ("is_caught", False)):
            if getattr(action, option) != plain:
                simpler = replace(action, **{option: plain})
                yield replace(program, body=(*program.body[:at], simpler, *program.body[at + 1 :]))
