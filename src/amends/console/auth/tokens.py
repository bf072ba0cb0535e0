"""The file of API tokens. It holds only hashes; a token has 256 random bits, so a slow hash would add nothing."""

from __future__ import annotations

import hashlib
import logging
import os
import secrets
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from pydantic import BaseModel, ConfigDict, Field, TypeAdapter, ValidationError

from amends.common.errors import SettingsWrong
from amends.console.access_settings import Role
from amends.console.auth.identity import TOKEN_PREFIX, Identity, Permission
from amends.schemas.inputs.text_files import UnreadableFileError, decode_text

log = logging.getLogger(__name__)

NAME_PATTERN = r"^[A-Za-z0-9][A-Za-z0-9._@-]{0,63}$"
LOGIN_NAME = "login"  # the name of the token that the console generates at start
LOGIN_IDENTITY = Identity(TOKEN_PREFIX + LOGIN_NAME, frozenset({Role.ADMIN}), "token")


class StoredToken(BaseModel):
    """One entry of the tokens file."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    name: str = Field(pattern=NAME_PATTERN)
    roles: tuple[Role, ...] = Field(min_length=1)
    sha256: str = Field(pattern=r"^[0-9a-f]{64}$")
    created_at_ms: int = 0
    expires_at_ms: int | None = None
    lanes: tuple[str, ...] = ()  # all, if there are none

    @property
    def identity(self) -> Identity:
        lanes = dict.fromkeys((Permission.OPERATE, Permission.APPROVE), self.lanes) if self.lanes else {}
        return Identity(TOKEN_PREFIX + self.name, frozenset(self.roles), "token", token_digest=self.sha256, lanes=lanes)

    def is_valid(self, now_ms: int) -> bool:
        return self.expires_at_ms is None or now_ms < self.expires_at_ms


_FILE = TypeAdapter(list[StoredToken])


def generate_token() -> str:
    return f"amends_{secrets.token_urlsafe(32)}"


def keep_login_token(path: Path) -> str:
    """Return the token in a private file, which is generated at the first start. Raises `SettingsWrong`."""
    try:
        token = path.read_text(errors="replace").strip() if path.exists() else ""
        if len(token) != len(generated := generate_token()):
            path.parent.mkdir(parents=True, exist_ok=True)
            if path.parent.name == ".amends" and not (ignore := path.with_name(".gitignore")).exists():
                ignore.write_text("*\n")
            path.unlink(missing_ok=True)
            path.touch(0o600)
            path.write_text(f"{generated}\n")
            return generated
        if os.access(path, os.W_OK):  # a mounted secret is left as it is
            path.chmod(0o600)
    except OSError as error:
        raise SettingsWrong(f"cannot keep the login token in {path}: {error.strerror}") from None
    return token


def hash_token(token: str) -> str:
    return hashlib.sha256(token.encode(errors="replace")).hexdigest()


def read_tokens(path: Path) -> list[StoredToken]:
    """Return the tokens in a file. A missing or empty file has none. Raises `SettingsWrong`."""
    try:
        return _FILE.validate_json(decode_text(path.read_bytes(), path).strip() or "[]")
    except FileNotFoundError:
        return []
    except OSError as error:
        raise SettingsWrong(f"cannot read the tokens file {path}: {error.strerror}") from None
    except UnreadableFileError as error:
        raise SettingsWrong(f"the tokens file {path} {error.cause}") from None
    except ValidationError as error:
        first = error.errors()[0]  # without its input, and without unknown keys: either may be a pasted token
        where = [f"entry {n + 1}" if isinstance(n, int) else n for n in first["loc"][:2]]
        cause = ": ".join([*where[: 1 if first["type"] == "extra_forbidden" else 2], first["msg"]])
        raise SettingsWrong(f"{path} is not a tokens file as `amends tokens create` writes it ({cause})") from None


@contextmanager
def edit_tokens(path: Path) -> Iterator[list[StoredToken]]:
    """Yield the file's tokens, and replace the file atomically with the changed list. Raises `SettingsWrong`.

    The new file doubles as a lock, so that a concurrent edit cannot bring back a revoked token.
    """
    path = path.resolve()
    draft = path.with_name(f"{path.name}.lock")
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        try:
            draft.touch(0o600, exist_ok=False)
        except FileExistsError:
            raise SettingsWrong(f"another command is changing {path}. Try again, or remove {draft}") from None
        try:
            tokens = read_tokens(path)
            yield tokens
            with draft.open("wb") as file:
                file.write(_FILE.dump_json(tokens, indent=2) + b"\n")
                file.flush()
                os.fsync(file.fileno())
            with suppress(FileNotFoundError, PermissionError, AttributeError):  # the console may run as another user
                before = path.stat()
                draft.chmod(before.st_mode)
                os.chown(draft, before.st_uid, before.st_gid)
            draft.replace(path)
        except BaseException:
            draft.unlink()
            raise
    except OSError as error:
        raise SettingsWrong(f"cannot write the tokens file {path}: {error.strerror}") from None


class TokenIndex:
    """Finds tokens by their hash. It reads the file again when it changes, so a revocation applies at once."""

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._stamp: tuple[int, ...] | None = None
        self._tokens: dict[str, StoredToken] = {}

    def find(self, digest: str, now_ms: int) -> Identity | None:
        with self._lock:
            if self._path is not None:
                self._refresh(self._path)
            token = self._tokens.get(digest)
        return token.identity if token is not None and token.is_valid(now_ms) else None

    def _refresh(self, path: Path) -> None:
        stamp: tuple[int, ...] = ()
        with suppress(OSError):
            status = path.stat()
            stamp = (status.st_ino, status.st_ctime_ns, status.st_size)
        if stamp != self._stamp:
            self._stamp = stamp
            self._tokens = {}
            try:
                self._tokens = {token.sha256: token for token in read_tokens(path)}
            except SettingsWrong as error:
                log.warning("%s. No API token is accepted until the file is fixed", error)
