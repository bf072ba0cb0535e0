"""Find the object of a create whose response was lost.

The agent adds a key to the request's body, which no other step has. Only an object that shows this key is the call's,
however much another one resembles it.
"""

from __future__ import annotations

import msgspec

from amends.integrations.catalog.rest.client import ObjectClient
from amends.integrations.catalog.rest.resource import Resource, Search, fill
from amends.integrations.catalog.service import encode_form
from amends.integrations.outgoing.redaction import Redactor
from amends.schemas._record import Record
from amends.schemas.keys import forward_key
from amends.tools.answers import Absent, Present, Unknown
from amends.tools.step import Step


def with_key(body: bytes, field: str, key: str, envelope: str = "") -> bytes:
    """Return a form or a JSON object with the key in `field`. Its other values keep their exact text."""
    if not body.lstrip().startswith(b"{"):
        return body + b"&" + encode_form({envelope: {field: key}} if envelope else {field: key}).encode()
    fields = msgspec.json.decode(body, type=dict[str, msgspec.Raw])
    if envelope:
        return msgspec.json.encode(fields | {envelope: msgspec.Raw(with_key(bytes(fields[envelope]), field, key))})
    return msgspec.json.encode({field: key} | fields)


class CreationSearch(Record):
    """The probe of a create."""

    of: Resource
    search: Search

    def probe(self, step: Step) -> Present | Absent | Unknown:
        """Look for the one object that has the call's key."""
        of = self.of
        key = forward_key(step.step_id)
        address = step.input["path"]
        path = fill(self.search.url, address | {"key": key})
        items = of.list_items(ObjectClient(of, step, address).get(path).body, path, self.search.items)
        own = [item for item in items if of.unwrap(item).get(self.search.key_field) == key]
        if len(own) == 1 and (found := ObjectClient(of, step, of.find_address(address, own[0])).read()):
            return Present(Redactor(of.redact, of.keep).redact(found), evidence=f"the object has the key {key}")
        has_sent_key = self.search.has_room(of.unwrap(step.input["body"]))
        if self.search.proves_absence and has_sent_key and not items:
            return Absent(f"GET {path} lists nothing")
        return Unknown(f"GET {path} lists {len(own)} objects with the call's key")
