"""Shows that the dry check of some calls changes nothing, and that their undo then works."""

from amends.producers import undo, workflow
from amends.schemas.attributes.undo_requests import CHECKS, CHECKS_JSON, FINDING
from amends.schemas.rules.undo_requests import DryCheck
from amends.tools import InUse, Undone, compensable


def check_and_undo(sandbox, call, read_state):
    """Make the calls beside one whose guard refuses the first undo. Return how many have passed a check that reads."""
    answers = [InUse()]

    @compensable("guard.hold", resources=["'guard'"])
    def hold() -> None: ...

    hold.undo()(lambda: None)
    hold.verify(guards=True)(lambda: answers.pop() if answers else Undone())
    with workflow("test", undo_for="1h"):
        call()
        hold()
    written = read_state()
    assert (undo("test").refusal, read_state()) == ("changed", written)
    [checks] = [CHECKS_JSON.decode(it.attributes[CHECKS]) for it in sandbox.events() if CHECKS in it.attributes]
    reading = {id for id, check in checks.items() if not DryCheck.decode(check).asks_only_deployment}
    passed = sum(it.attributes.get(FINDING) == "clear" and it.step_id in reading for it in sandbox.events())
    assert (undo("test").is_undone, sandbox.incidents()) == (True, [])
    return passed
