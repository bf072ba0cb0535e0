"""The query parameters that reads share, and the envelope that reports the age of the data."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import fields
from typing import Annotated, Any, get_type_hints

from pydantic import BaseModel, ConfigDict, Field, create_model

from amends.common.clock import wall_ms
from amends.console.api.services import Services
from amends.console.client.messages import PAGE_MAX, Page, State
from amends.console.store import rows
from amends.console.views.lists.order import AMOUNT

WAIT_S = 10

Number = Annotated[int, Field(ge=0, lt=2**63)]


class Read(BaseModel):
    """Unknown parameters are rejected, so that a misspelt filter is not mistaken for no filter."""

    model_config = ConfigDict(extra="forbid")

    wait: bool = Field(default=False, description=f"First wait up to {WAIT_S} s for the console to catch up.")

    def state(self, services: Services) -> State:
        """Wait if asked to, and describe the data. Call this before reading, so that the data is at least as new."""
        caught_up = not self.wait or (services.store.freshness().error == "" and services.store.catch_up(WAIT_S))
        return State.describe(services.store.freshness(), wall_ms(), caught_up=caught_up)

    def to_filter[T](self, kind: type[T], **converted: object) -> T:
        """Build the dataclass `kind` from the parameters that have the names of its fields."""
        names = [field.name for field in fields(kind)]  # type: ignore[arg-type]  # T is a dataclass
        return kind(**{name: getattr(self, name) for name in names if name not in converted}, **converted)


class Paged(Read):
    limit: int = Field(default=50, ge=1, le=PAGE_MAX)
    after: str | None = Field(default=None, description="The `next` value of the previous page.")


def with_filter[Parameters: BaseModel](
    kind: type[Any], /, **descriptions: str
) -> Callable[[type[Parameters]], type[Parameters]]:
    """Return a class decorator that adds a query parameter for each field of the dataclass `kind`.

    A parameter has its field's type and default, and `Read.to_filter` turns the values back into the dataclass.
    A field that the class declares itself is left as it is. A set is left out, because it needs a conversion.
    """
    types = {name: Number | None if hint == int | None else hint for name, hint in get_type_hints(kind).items()}

    def add_parameters(model: type[Parameters]) -> type[Parameters]:
        added: dict[str, Any] = {
            field.name: (types[field.name], Field(field.default, description=descriptions.get(field.name)))
            for field in fields(kind)
            if field.name not in model.model_fields and not isinstance(field.default, frozenset)
        }
        return create_model(model.__name__, __base__=model, __module__=model.__module__, **added)

    return add_parameters


def sort_parameter(keys: Iterable[str]) -> Any:
    """Return the field of a list's `sort` parameter."""
    names = ", ".join(f"`{key}:CURRENCY`" if key == AMOUNT else f"`{key}`" for key in keys)
    return Field(default="-time", description=f"One of {names}. A leading `-` reverses the order.")


def current_state(services: Services) -> State:
    return Read().state(services)


def to_page[T](page: rows.Page[T], state: State, items: Iterable[T] | None = None) -> Page[Any]:
    """Convert a page of the store. `items` replaces its rows."""
    return Page(items=list(page.rows if items is None else items), next=page.next, total=page.total, state=state)
