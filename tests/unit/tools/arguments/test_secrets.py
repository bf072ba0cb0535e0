"""A secret appears in no event, however it was marked and wherever it occurs."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, NewType, TypedDict
from urllib.parse import quote, urlencode

import pytest
from pydantic import BaseModel, SecretStr

from amends.producers import workflow
from amends.producers.testing import memory_runtime
from amends.schemas.serialization.codec import encode
from amends.tools import ContractError, Secret, irreversible, read_only, secret
from amends.tools.arguments.secrets import is_secret, redact_secrets, secret_strings

if TYPE_CHECKING:
    from decimal import Decimal

PASSWORD = 'hunter2/ "ä\\\n'
type Password = Annotated[str, Secret]
Token = NewType("Token", SecretStr)


class Login(BaseModel):
    password: Annotated[str, Secret]


@dataclass
class Account:
    others: list[Account]
    login: Login | None
    balance: Decimal | None = None


class Box[T](BaseModel, extra="allow"):
    content: T


class Form(TypedDict):
    password: Password


class Masked(BaseModel):
    password: SecretStr
    next: Masked | None


@irreversible("secrecy.log_in")
def log_in(account: Account, spelt: Callable[[str], str] = str) -> None:
    assert account.login is not None
    raise ValueError(f"refused: {spelt(account.login.password)}")


@read_only("secrecy.look")
def look(password: Password) -> None:
    raise ValueError(f"refused: {password}")


@contextlib.contextmanager
def assert_fails_without_the_secret() -> Iterator[None]:
    with memory_runtime() as memory:
        with pytest.raises(ValueError, match="hunter2"), workflow("w"):
            yield
        written = b"".join(encode(event) for event in memory.ledger.events("w"))
    assert b"refused: " in written
    assert b"hunter2" not in written


@pytest.mark.parametrize("hint", [Password, Token, Login, Account, Box[Login], Form, dict[str, list[Form]]])
def test_a_secret_marker_applies_through_an_alias_and_on_a_field(hint: object) -> None:
    assert is_secret(hint)


def test_a_model_whose_secret_masks_itself_is_recorded() -> None:
    assert not is_secret(Masked)


@pytest.mark.parametrize("spelt", [str, repr, str.strip, json.dumps, quote, lambda text: urlencode({"password": text})])
def test_a_field_of_a_secret_is_in_no_error_however_that_spells_it(spelt: Callable[[str], str]) -> None:
    with assert_fails_without_the_secret():
        log_in(Account([], Login(password=PASSWORD)), spelt)


def test_the_secret_of_a_call_that_only_reads_is_in_no_error() -> None:
    with assert_fails_without_the_secret():
        look(PASSWORD)


@pytest.mark.parametrize("detached", [False, True])
def test_the_secret_of_a_workflow_within_is_in_no_error_of_the_one_around_it(*, detached: bool) -> None:
    with assert_fails_without_the_secret(), workflow("within", detached=detached):
        log_in(Account([], Login(password=PASSWORD)))


def test_a_secret_marker_above_the_tool_decorator_is_rejected() -> None:
    with pytest.raises(ContractError, match="below the tool's decorator"):
        secret("spelt")(log_in)


@irreversible("secrecy.unmask")
def unmask(masked: Masked) -> None:
    raise ValueError(f"refused: {masked.password.get_secret_value()}")


def test_a_field_that_masks_itself_is_in_no_error() -> None:
    with assert_fails_without_the_secret():
        unmask(Masked(password=SecretStr(PASSWORD), next=None))


def test_all_fields_of_a_secret_are_redacted_and_short_ones_only_as_whole_words() -> None:
    texts = secret_strings(Box[int].model_validate({"content": 3, "mode": "r", "token": "hunter2"}))
    assert redact_secrets(texts, "503 for order 3, xhunter2") == "503 for order (secret), x(secret)"
