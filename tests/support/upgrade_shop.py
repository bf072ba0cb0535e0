"""A shop whose job upgrades a plan and makes a booking."""

import uuid

from amends.tools import KEY, Absent, Present, Step, compensable, irreversible, reversible


class BrokenError(Exception):
    pass


class Shop:
    def __init__(self):
        self.plan = "basic"
        self.bookings = {}  # id -> key
        self.replies = {}  # key -> id
        self.searches_by_key = False
        self.probed_key = ""

        @reversible("shop.set_plan")
        def set_plan(customer: str, plan: str) -> None:
            self.plan = plan

        @set_plan.capture(writes="input.plan")
        def read_plan(customer: str) -> str:
            return self.plan

        @set_plan.restore(arguments={"customer": "input.customer", "plan": "captured"})
        def restore_plan(customer: str, plan: str) -> None:
            self.plan = plan

        @compensable("shop.book")
        def book(guest: str, own_key: str = "", key: str = KEY) -> dict:
            return {"id": self.receive(own_key or key)}

        @book.undo(arguments={"id": "output.id"})
        def cancel(id: str) -> None:
            del self.bookings[id]

        @book.probe
        def find(step: Step):
            self.probed_key = step.key
            for id, key in reversed(self.bookings.items()):
                if not self.searches_by_key:
                    return Present({"id": id})
                if key == step.key:
                    return Present({"id": id}, evidence=key)
            return Absent()

        @irreversible("shop.email")
        def email() -> None: ...

        self.set_plan = set_plan
        self.book = book
        self.email = email

    def receive(self, key):
        if key not in self.replies:
            self.replies[key] = str(uuid.uuid4())
            self.bookings[self.replies[key]] = key
        return self.replies[key]

    def upgrade(self):
        if self.plan != "pro":  # a retry that came too early would write nothing
            self.set_plan("ada", "pro")
        self.book("ada")
