"""A declared resource: where its objects are, and which of their fields are compared."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from amends.integrations.catalog.comparison import without_fields
from amends.integrations.catalog.service import Json, NeedsOperatorError, NoEffectError, Service, build_path
from amends.integrations.outgoing.redaction import Redactor
from amends.integrations.outgoing.responses import RESPONSE
from amends.tools.arguments.expressions import search
from amends.tools.contracts.ready_made import HIDDEN_TEXT

PARAMETER = re.compile(r"\{(\w+)\}")
GONE = (404, 410)


@dataclass(frozen=True, slots=True)
class Resource:
    """The options of `resource`, with each URL as a path below `origin`.

    Attributes:
        referenced_by: Each list's path, and the expression that selects its items, if there is one.
    """

    name: str
    origin: str
    collection: str
    item: str
    referenced_by: tuple[tuple[str, str], ...]
    ignore: tuple[str, ...]
    as_sent: Mapping[str, str]
    envelope: str
    send_whole: bool
    redact: tuple[str, ...]
    keep: tuple[str, ...]

    @property
    def id_field(self) -> str:
        name: str = PARAMETER.findall(self.item)[-1]
        return name

    @property
    def service(self) -> Service:
        return Service(self.name.partition(".")[0])

    def unwrap(self, body: Any) -> Json:
        """Return the object in a request's or response's body, which is empty if there is none."""
        body = body.get(self.envelope, body) if self.envelope and isinstance(body, dict) else body
        return {name: value for name, value in body.items() if name != RESPONSE} if isinstance(body, dict) else {}

    def as_request(self, found: Json) -> Json:
        """Return an object in the form in which a request sends it."""
        return found | {name: search(text, found) for name, text in self.as_sent.items()}

    def hide_secrets(self, found: Json) -> Json:
        """Return an object with `HIDDEN_TEXT` for each secret, as in a before-image."""
        redacted = Redactor(self.redact, self.keep).redact(found)
        plain: Json = json.loads(json.dumps(redacted, default=lambda _: HIDDEN_TEXT))
        return plain

    def view(self, found: Json) -> Json:
        """Return the fields that are compared."""
        shown: Json = without_fields(self.as_request(self.hide_secrets(found)), self.ignore)
        return shown

    def read(self, address: Json) -> Json | None:
        """Return the object whose URL has these parameters, or None. Raises NoEffectError, NeedsOperatorError."""
        try:
            found = self.unwrap(self.service.get(path := fill(self.item, address)))
        except NoEffectError as error:
            if error.status not in GONE:
                raise
            return None
        if self.id_field not in found:
            raise NeedsOperatorError(
                f"the answer to GET {path} has no field {self.id_field!r}. Name the last parameter of `item` after the "
                "id's field, and set `envelope` if the service wraps its objects"
            )
        return found

    def find_reference(self, address: Json) -> str | None:
        """Return the evidence that something refers to an object, or None. Raises NoEffectError, NeedsOperatorError."""
        for url, expression in self.referenced_by:
            body = self.service.get(path := fill(url, address))
            if expression:
                items = search(expression, body)
            else:  # a server in Go writes an empty list as null
                items = body.get(self.envelope, body) if isinstance(body, dict) else body or []
            if not isinstance(items, list):
                raise NeedsOperatorError(
                    f"the answer to GET {path} is not a list. Select it, as in {{url: ..., items: results}}"
                )
            if items:
                return f"GET {path} lists {len(items)} reference(s) to it"
        return None


def fill(path: str, values: Json) -> str:
    """Return a path with its parameters' values, each escaped. Raises NeedsOperatorError."""
    return PARAMETER.sub(lambda found: build_path(values.get(found[1]))[1:], path)
