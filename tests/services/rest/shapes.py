"""Contacts in APIs of different shapes: on Kinto, and in a small service with habits that the real servers lack.

Both have the same methods. A contact's key is its tenant and id, and its leaves have names like `address.city`.
"""

import json
import threading
import uuid
from contextlib import contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, HTTPServer

from amends.integrations import resource

LEAVES = ("name", "phone", "address.city", "address.street", "address.geo.zone")
JSON = "application/json"
MERGE_PATCH = "application/merge-patch+json"
JSON_PATCH = "application/json-patch+json"


@dataclass(frozen=True)
class Shape:
    """How an API takes and answers a write.

    Attributes:
        answer: "object", "receipt" (only the id) or "204" (with a receipt for a create).
        stale_reads: How many reads after a write still show the previous state.
        masked: The leaf that responses show as a mask.
        required: The leaf without which an update is refused.
    """

    method: str = "PATCH"
    media_type: str = JSON
    answer: str = "object"
    stale_reads: int = 0
    tenants: tuple[str, ...] = ("main",)
    has_etags: bool = False
    masked: str = ""
    required: str = ""

    def list_cleared(self, sent):
        """Return the leaves that an update clears by leaving them out."""
        omitted = [leaf for leaf in LEAVES if leaf not in sent]
        if self.method == "PUT":
            return omitted
        if self.media_type != JSON:
            return []
        replaced = {leaf.partition(".")[0] for leaf in sent}
        return [leaf for leaf in omitted if leaf.partition(".")[0] in replaced]


def flatten(body, prefix=""):
    leaves = {}
    for name, value in body.items():
        if isinstance(value, dict):
            leaves |= flatten(value, f"{prefix}{name}.")
        elif value is not None:
            leaves[prefix + name] = value
    return leaves


def nest(leaves):
    body = {}
    for leaf, value in leaves.items():
        *parents, name = leaf.split(".")
        parent = body
        for each in parents:
            parent = parent.setdefault(each, {})
        parent[name] = value
    return body


def merge(old, patch):
    """Apply a JSON merge patch."""
    if not isinstance(patch, dict):
        return patch
    merged = dict(old or {})
    for name, value in patch.items():
        merged[name] = merge(merged.get(name), value)
    return {name: value for name, value in merged.items() if value is not None}


class LocalContacts:
    """Contacts in this process. Tenants use the same ids, and a request without `X-Tenant` reaches "main"."""

    leaves = LEAVES
    token = "not-checked"

    def __init__(self, shape, port):
        self.shape = shape
        self.port = port
        self._contacts = {}
        self._stale = {}  # what the next reads of each contact show

    def declare(self):
        return resource(
            "crm.contact", collection="https://crm.example/contacts", headers=["X-Tenant"], referenced_by=[]
        )

    def read_all(self):
        return {key: flatten(contact) for key, contact in self._contacts.items()}

    def add(self, key, leaves):
        self._contacts[key] = nest(leaves) | {"id": key[1]}

    def edit(self, key, leaves):
        self._contacts[key] = merge(self._contacts[key], nest(leaves))

    def send_create(self, agent, tenant, leaves):
        return agent.post("/contacts", json=nest(leaves), headers={"X-Tenant": tenant})

    def send_update(self, agent, key, leaves):
        headers = {"X-Tenant": key[0], "Content-Type": self.shape.media_type}
        return agent.request(self.shape.method, f"/contacts/{key[1]}", json=nest(leaves), headers=headers)

    def answer(self, method, path, headers, body):
        """Return the status and body of the response to a request."""
        tenant = headers.get("X-Tenant", "main")
        if method == "POST":
            number = sum(key[0] == tenant for key in self._contacts)
            return 201, self._store((tenant, str(number)), body)
        if path == "/contacts":
            return 200, []
        key = (tenant, path.rpartition("/")[2])
        contact = self._contacts.get(key)
        if method == "GET" and self._stale.get(key):
            contact = self._stale[key].pop()
        if contact is None:
            return 404, {}
        if method == "GET":
            return 200, self._show(contact)
        if method == "DELETE":
            self._stale[key] = [self._contacts.pop(key)] * self.shape.stale_reads
            return 204, None
        if self.shape.required and self.shape.required not in flatten(body):
            return 422, {"detail": f"{self.shape.required} is required"}
        if headers["Content-Type"] == MERGE_PATCH:
            body = merge(contact, body)
        elif method == "PATCH":
            body = contact | body
        shown = self._store(key, body)
        return (204, None) if self.shape.answer == "204" else (200, shown)

    def _store(self, key, body):
        receipt = {"id": key[1]}
        self._stale[key] = [self._contacts.get(key)] * self.shape.stale_reads
        self._contacts[key] = body | receipt
        return self._show(self._contacts[key]) if self.shape.answer == "object" else receipt

    def _show(self, contact):
        value = flatten(contact).get(self.shape.masked)
        return merge(contact, nest({self.shape.masked: f"****{value[-1]}"})) if value else contact


class _Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def respond(self):
        sent = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        status, body = self.server.contacts.answer(self.command, self.path, self.headers, json.loads(sent or "{}"))
        self.send_response(status)
        self.end_headers()
        if body is not None:
            self.wfile.write(json.dumps(body).encode())

    do_GET = do_POST = do_PATCH = do_PUT = do_DELETE = respond  # noqa: N815


@contextmanager
def serve_contacts(shape):
    with HTTPServer(("127.0.0.1", 0), _Handler) as server:
        server.contacts = LocalContacts(shape, server.server_port)
        threading.Thread(target=server.serve_forever, args=(0.005,), daemon=True).start()
        try:
            yield server.contacts
        finally:
            server.shutdown()


class KintoContacts:
    """Contacts in a new collection of Kinto. The leaf `reader` is `permissions.read`, beside the envelope."""

    def __init__(self, shape, server, client):
        self.shape = shape
        self.port = server.port
        self.token = server.token
        # Kinto's JSON Patch addresses permissions by principal, which has a test of its own.
        self.leaves = LEAVES if shape.media_type == JSON_PATCH else (*LEAVES, "reader")
        self._client = client
        collection = f"/v1/buckets/crm/collections/{uuid.uuid4().hex}"
        client.put(collection).raise_for_status()
        self.path = f"{collection}/records"

    def declare(self, ignore=("last_modified",)):
        url = f"https://crm.example{self.path}"
        return resource("crm.contact", collection=url, envelope="data", ignore=list(ignore), referenced_by=[])

    def read_all(self):
        records = self._client.get(self.path).json()["data"]
        return {("main", record["id"]): self._read(record["id"]) for record in records}

    def add(self, key, leaves):
        self._client.put(f"{self.path}/{key[1]}", json=self._wrap(leaves)).raise_for_status()

    def edit(self, key, leaves):
        headers = {"Content-Type": MERGE_PATCH}
        self._client.patch(f"{self.path}/{key[1]}", json=self._wrap(leaves), headers=headers).raise_for_status()

    def send_create(self, agent, _tenant, leaves):
        return agent.post(self.path, json=self._wrap(leaves))

    def send_update(self, agent, key, leaves):
        body = self._wrap(leaves)
        if self.shape.media_type == JSON_PATCH:
            body = [{"op": "add", "path": "/data/" + leaf.replace(".", "/"), "value": leaves[leaf]} for leaf in leaves]
        headers = {"Content-Type": self.shape.media_type}
        return agent.request(self.shape.method, f"{self.path}/{key[1]}", json=body, headers=headers)

    def _read(self, name):
        body = self._client.get(f"{self.path}/{name}").json()
        leaves = flatten(body["data"])
        del leaves["last_modified"]
        leaves["reader"] = ",".join(body["permissions"].get("read", []))
        leaves["writer"] = ",".join(body["permissions"]["write"])
        return leaves

    def _wrap(self, leaves):
        body = {"data": nest(leaves)}
        if "reader" in leaves:
            body["permissions"] = {"read": [body["data"].pop("reader")]}
        return body
