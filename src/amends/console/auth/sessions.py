"""Login sessions. They are kept in the database, so every replica knows them, and a logout really ends one.

A session lasts 12 hours (`AMENDS_CONSOLE__SESSION_MS`) and keeps the roles that it started with. Logging out ends the
console's session, not the provider's. The console's database holds a digest of each session's id, so sessions survive a
restart and all replicas know them. To log everyone out, change the session length. Changing the provider, the mapping
of groups to roles or the signing key does that too. Changing a setting back restores the sessions that have not
expired.
"""

from __future__ import annotations

import hashlib
from dataclasses import replace

from amends.console.access_settings import AccessSettings
from amends.console.auth.identity import Identity
from amends.console.store.database import Database
from amends.console.store.database.expiring_values import ExpiringValues
from amends.console.store.database.signed_json import to_json
from amends.schemas._record import Record

SESSIONS_PER_USER_MAX = 100

LOGIN_SETTINGS = (
    "oidc_issuer", "oidc_client_id", "oidc_name_claim", "oidc_roles_claim", "viewer_groups", "operator_groups",
    "approver_groups", "admin_groups", "default_role", "generate_login_token", "session_ms", "proxy_user_header",
    "has_login",
)  # fmt: skip
"""The settings that decide who gets a session, with which roles. Changing one of them ends every session."""


def hash_login_settings(settings: AccessSettings) -> str:
    """Return a digest of the `LOGIN_SETTINGS`."""
    values = [getattr(settings, name) for name in LOGIN_SETTINGS]
    if settings.group_lanes:  # without it, the sessions of earlier releases stay valid
        values.append(settings.group_lanes)
    return hashlib.sha256(to_json(values).encode()).hexdigest()


class Session(Record):
    """One login. If an API token opened it, revoking the token ends it."""

    identity: Identity
    expires_at_ms: int


class Sessions:
    """The open sessions, stored under the digests of their ids. A user's oldest session ends at the limit."""

    def __init__(self, database: Database, settings: AccessSettings, secret: bytes = b"") -> None:
        self._open = ExpiringValues(database, "session", Session, secret)
        self._prefix = hash_login_settings(settings)

    def add(self, session: Session) -> None:
        identity = session.identity
        stored = replace(session, identity=replace(identity, session_id=""))
        key = self._key(identity.session_id)
        self._open.put(key, stored, session.expires_at_ms, owner=identity.name, owner_max=SESSIONS_PER_USER_MAX)

    def find(self, session_id: str, now_ms: int) -> Session | None:
        session = self._open.get(self._key(session_id), now_ms)
        return None if session is None else replace(session, identity=replace(session.identity, session_id=session_id))

    def end(self, session_id: str) -> None:
        self._open.delete(self._key(session_id))

    def _key(self, session_id: str) -> str:
        return session_id and self._prefix + session_id
