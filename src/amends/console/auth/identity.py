"""Identities, and what each role may do. No I/O."""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Literal

from amends.console.access_settings import AccessSettings, Role

TOKEN_PREFIX = "token:"  # noqa: S105 - starts the name of every token, and of no person
log = logging.getLogger(__name__)

NAME_CHARACTERS_MAX = 200

Method = Literal["local", "oidc", "proxy", "token"]


class Permission(StrEnum):
    """What a route or an action requires."""

    VIEW = "view"
    OPERATE = "operate"
    APPROVE = "approve"


GRANTED_TO: Mapping[Permission, tuple[Role, ...]] = {
    Permission.VIEW: tuple(Role),
    Permission.OPERATE: (Role.OPERATOR, Role.ADMIN),
    Permission.APPROVE: (Role.APPROVER, Role.ADMIN),
}


class AccessDenied(Exception):  # noqa: N818 - named after the condition
    """A request was refused before it had any effect. The message is safe to show to the caller."""

    def __init__(self, message: str, status: int = 403, code: str = "forbidden", *, retry_after_s: int = 0) -> None:
        super().__init__(message)
        self.status = status
        self.code = code
        self.retry_after_s = retry_after_s


@dataclass(frozen=True, slots=True)
class Identity:
    """The authenticated caller. The method `local` means loopback without a login."""

    name: str
    roles: frozenset[Role]
    method: Method
    session_id: str = field(default="", repr=False)  # set if a session cookie authenticated the request
    token_digest: str = field(default="", repr=False)  # set if the caller has shown a token of the tokens file
    lanes: dict[Permission, tuple[str, ...]] = field(default_factory=dict, hash=False)  # of each limited permission

    def may(self, permission: Permission) -> bool:
        return not self.roles.isdisjoint(GRANTED_TO[permission])

    def require(self, *permissions: Permission) -> None:
        """Raise `AccessDenied` unless the caller has at least one of the permissions."""
        if not any(self.may(permission) for permission in permissions):
            needed = [role for role in Role if any(role in GRANTED_TO[permission] for permission in permissions)]
            raise AccessDenied(
                f"This needs the role {' or '.join(needed)}, and {self.name} is {' and '.join(sorted(self.roles))}. "
                "Nothing was changed."
            )

    def explain_lanes(self, lanes: Collection[str], permission: Permission = Permission.OPERATE) -> str:
        """Return why a permission does not cover a subject's lanes, or "" if it does. The lane "" stands for none."""
        if permission not in self.lanes:
            return ""
        others = {lane for lane in lanes or [""] if not lane or lane not in self.lanes[permission]}
        if not others:
            return ""
        subject = f"the lane {', '.join(sorted(others))}"
        if "" in others:
            subject = "an agent, a running workflow or something without a known lane"
        return (
            f"{self.name} may act only in the lane {', '.join(self.lanes[permission])}, and this concerns {subject}. "
            "Ask a colleague whose role covers it."
        )

    def acting_name(self, claimed: str | None = None) -> str:
        """Return the name to record for a decision. A claimed name counts only if the console has no login."""
        return claimed if claimed and self.method == "local" else self.name


def build_person(name: str, groups: Iterable[str], method: Method, settings: AccessSettings) -> Identity:
    """Return the identity of a user whom a provider or a proxy has authenticated.

    Raises:
        AccessDenied: The name is unusable, or the user has no role.
    """
    name = name.strip()
    if not 0 < len(name) <= NAME_CHARACTERS_MAX or not name.isprintable():
        raise AccessDenied(f"A user name must have 1 to {NAME_CHARACTERS_MAX} printable characters.")
    if name.casefold().startswith(TOKEN_PREFIX):
        raise AccessDenied(f"A user name must not start with {TOKEN_PREFIX!r}, which is reserved for API tokens.")
    roles = map_roles(groups := list(groups), settings)
    if not roles:
        log.warning("refused %r, because none of these groups has a role: %.1000r", name, groups)
        raise AccessDenied(f"{name} has no role in this console. Ask its administrator for one.")
    return Identity(name, roles, method, lanes=map_lanes(groups, settings))


def map_lanes(groups: Iterable[str], settings: AccessSettings) -> dict[Permission, tuple[str, ...]]:
    """Return the lanes of each permission that only limited groups grant."""
    held = _spell_groups(groups)
    members = _list_members(settings)
    limited = {}
    for permission in (Permission.OPERATE, Permission.APPROVE):
        granting = held & {group for role in GRANTED_TO[permission] for group in members[role]}
        if granting and granting <= settings.group_lanes.keys():
            limited[permission] = tuple(sorted({lane for group in granting for lane in settings.group_lanes[group]}))
    return limited


def map_roles(groups: Iterable[str], settings: AccessSettings) -> frozenset[Role]:
    """Return the roles that these groups grant, or else the default role."""
    held = _spell_groups(groups)
    roles = frozenset(role for role, names in _list_members(settings).items() if not held.isdisjoint(names))
    return roles or frozenset([settings.default_role] if settings.default_role else [])


def _spell_groups(groups: Iterable[str]) -> set[str]:
    return {name for group in groups for name in (group, group.removeprefix("/"))}  # Keycloak can send whole paths


def _list_members(settings: AccessSettings) -> dict[Role, tuple[str, ...]]:
    """Return the groups that grant each role."""
    members: dict[Role, tuple[str, ...]] = {
        Role.VIEWER: settings.viewer_groups,
        Role.OPERATOR: settings.operator_groups,
        Role.APPROVER: settings.approver_groups,
        Role.ADMIN: settings.admin_groups,
    }
    # With a mapping, an unrelated group that happens to be called "admin" must grant nothing.
    if not any(members.values()):
        members = {role: (role.value,) for role in Role}
    return members


def build_person_from_claims(claims: Mapping[str, object], settings: AccessSettings) -> Identity:
    """Return the identity that verified OIDC claims describe. Raises `AccessDenied`."""
    name = find_claim(claims, settings.oidc_name_claim)
    # Falling back to another claim would give one user two names, which defeats the two-person rule.
    if not isinstance(name, str):
        raise AccessDenied(
            f"The provider sent no claim {settings.oidc_name_claim!r} for this user. Add it there, or name another "
            "in AMENDS_CONSOLE__OIDC_NAME_CLAIM."
        )
    if settings.oidc_name_claim == "email" and claims.get("email_verified") in (False, "false"):
        raise AccessDenied("The provider has not verified this user's email address.")
    groups = find_claim(claims, settings.oidc_roles_claim)
    listed = list(groups) if isinstance(groups, list | dict) else [groups]
    return build_person(name, (group for group in listed if isinstance(group, str)), "oidc", settings)


def find_claim(claims: Mapping[str, object], name: str) -> object:
    """Return a claim by its whole name, which may be a URL with dots, or else by its dotted path."""
    if name in claims:
        return claims[name]
    first, _, rest = name.partition(".")
    inner = claims.get(first)
    return find_claim(inner, rest) if isinstance(inner, dict) else None
