"""Secrets for an undo are encrypted by the agent, decrypted by the compensator, and unreadable in between."""

from __future__ import annotations

import base64
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated, Any

import pytest
from pydantic import BaseModel, RootModel, SecretBytes, SecretStr
from tests.support.key_pairs import KeyPair, key_pair
from tests.support.pipeline import MemoryPipeline

from amends.compensators.execution.decryption import Decrypter, NotDecrypted
from amends.compensators.service.startup import lanes_to_serve
from amends.compensators.settings import CompensatorSettings
from amends.kafka import KafkaSettings
from amends.kafka.errors import SettingsWrong
from amends.kafka.settings import load_settings
from amends.producers import ProducerSettings, recorder, workflow
from amends.producers.encryption import Encrypter
from amends.producers.execution.default_runtime import default_runtime
from amends.producers.testing import memory_runtime
from amends.schemas.facts import Decision
from amends.schemas.payload.encrypted import EncryptionContext
from amends.schemas.serialization.codec import encode
from amends.tools import (
    KEY,
    ContractError,
    NotUndone,
    Present,
    Rejected,
    Secret,
    Step,
    StillThere,
    Undone,
    compensable,
    reversible,
    secret,
)
from amends.tools.registry import HandlerRegistry

TOKEN = "tok/of the customer 4711"


@pytest.fixture
def keys(pipeline: MemoryPipeline) -> KeyPair:
    made = key_pair()
    default_runtime().encrypter, pipeline.decrypter = Encrypter(made.public), Decrypter(SecretStr(made.private))
    return made


def posting(delete: Callable[[str], object]) -> Any:
    """Return a tool that acts with a customer's token, as its undo does."""

    @compensable("shop.post")
    def post(text: str, token: Annotated[str, Secret]) -> dict[str, str]:
        return {"id": "post_1"}

    @post.undo(arguments={"post_id": "output.id", "as_user": "input.token"}, idempotency="key")
    def take_down(post_id: str, as_user: str, *, key: str = KEY) -> object:
        return delete(as_user)

    return post


def all_that_is_kept(pipeline: MemoryPipeline) -> bytes:
    states = [value or b"" for _, value in pipeline.partition.changes()]
    return b"".join([*map(encode, pipeline.all_events()), *map(encode, pipeline.incidents.values()), *states])


@pytest.mark.failure_case("C10")
@pytest.mark.usefixtures("keys")
def test_an_undo_gets_its_secret_and_nothing_else_does(pipeline: MemoryPipeline) -> None:
    seen: list[str] = []
    with pipeline.failing(post := posting(seen.append)):
        post("hello", TOKEN)
    pipeline.work(5)
    assert (pipeline.end(), seen) == (["COMPENSATED"], [TOKEN])
    assert b"customer" not in all_that_is_kept(pipeline)


@pytest.mark.usefixtures("keys")
def test_the_secret_of_a_call_that_never_answered_reaches_its_undo_and_its_verify(pipeline: MemoryPipeline) -> None:
    seen: list[tuple[str, str]] = []

    @compensable("shop.post")
    def post(token: SecretStr) -> dict[str, str]:
        raise TimeoutError

    @post.probe
    def find(step: Step) -> Present:
        assert "customer" not in repr(step)
        return Present({"id": "post_1"})

    @post.undo(arguments={"post_id": "output.id", "token": "input.token"})
    def take_down(post_id: str, token: SecretStr) -> None:
        seen.append((post_id, token.get_secret_value()))

    @post.verify
    def is_down(token: str) -> Undone | StillThere:
        return Undone() if token == TOKEN and seen else StillThere()

    with pipeline.failing(post):
        post(SecretStr(TOKEN))
    pipeline.work(20)
    assert (pipeline.end(), seen) == (["COMPENSATED"], [("post_1", TOKEN)])


class Login(BaseModel):
    user: str
    password: SecretStr


@dataclass
class Account:
    logins: list[Login]
    pin: SecretBytes


@pytest.mark.usefixtures("keys")
def test_an_undo_gets_a_secret_as_it_was_before_the_call_including_masked_fields(pipeline: MemoryPipeline) -> None:
    seen: list[Account] = []

    @compensable("shop.open")
    @secret("account")
    def open_account(account: Account) -> None:
        account.logins.clear()

    @open_account.undo(arguments={"account": "input.account"})
    def close_account(account: Account) -> None:
        seen.append(account)

    def account() -> Account:
        return Account([Login(user="ann", password=SecretStr(TOKEN))], SecretBytes(b"\xff1"))

    with pipeline.failing(open_account):
        open_account(account())
    pipeline.work(5)
    assert seen == [account()]


def raising(token: str) -> None:
    raise ConnectionError(f"https://forum/?token={token.replace(' ', '+')} and {token!r}")


@pytest.mark.usefixtures("keys")
@pytest.mark.parametrize(
    "says",
    [
        raising,
        lambda token: NotUndone(f"{token} is revoked", retryable=False),
        lambda token: NotUndone("." * 480 + token, retryable=False),  # it is cut inside the secret
        lambda token: Undone(f"as {token}"),
        lambda token: {"token": token},
    ],
)
def test_an_undos_result_is_recorded_without_its_secret(
    pipeline: MemoryPipeline, says: Callable[[str], object]
) -> None:
    seen: list[str] = []

    def delete(token: str) -> object:
        seen.append(token)
        return says(token)

    with pipeline.failing(post := posting(delete)):
        post("hello", TOKEN)
    pipeline.work(60)
    assert seen
    assert b"tok/of" not in all_that_is_kept(pipeline)


def test_without_a_key_the_call_is_not_made(pipeline: MemoryPipeline) -> None:
    with workflow("w"), pytest.raises(Rejected, match="AMENDS_PRODUCER__ENCRYPTION_KEY"):
        posting(print)("hello", TOKEN)
    assert pipeline.steps("w") == []


@pytest.mark.usefixtures("keys")
def test_a_secret_that_cannot_be_serialized_is_rejected_before_the_call(pipeline: MemoryPipeline) -> None:
    with workflow("w"), pytest.raises(Rejected, match="cannot be serialized"):
        posting(print)("hello", object())
    assert pipeline.steps("w") == []


@pytest.mark.parametrize("others", [0, 1])
def test_an_undo_whose_key_is_missing_is_not_called_and_is_done_once_the_key_is_there(
    pipeline: MemoryPipeline, keys: KeyPair, others: int
) -> None:
    seen: list[str] = []
    newer = key_pair().private * others
    pipeline.decrypter = Decrypter(SecretStr(newer) if newer else None)
    with pipeline.failing(post := posting(seen.append)):
        post("hello", TOKEN)
    pipeline.work(330)
    assert (pipeline.end(), seen) == (["TURNED", "undo_failed"], [])
    assert any("DECRYPTION_KEYS" in incident.detail for incident in pipeline.incidents.values())
    pipeline.decrypter = Decrypter(SecretStr(newer + keys.private))
    pipeline.retry_all()
    pipeline.work(120)
    assert (pipeline.end(), seen) == (["COMPENSATED"], [TOKEN])


@pytest.mark.parametrize("other", EncryptionContext._fields)
def test_a_secret_decrypts_only_in_its_own_encryption_context(other: str) -> None:
    made, purpose = key_pair(), EncryptionContext("w", "shop.post", "token")
    encrypted, decrypter = "d1:" + Encrypter(made.public)(b'"it"', purpose), Decrypter(SecretStr(made.private))
    assert decrypter.opened({purpose.attribute: encrypted}, purpose) == "it"
    stolen = purpose._replace(**{other: "another"})
    with pytest.raises(NotDecrypted):
        decrypter.opened({stolen.attribute: encrypted}, stolen)


@pytest.mark.parametrize("encrypted", ["", "no base64", "é", base64.b64encode(bytes(80)).decode()])
def test_an_invalid_ciphertext_is_not_decrypted(encrypted: str) -> None:
    purpose = EncryptionContext("w", "shop.post", "token")
    with pytest.raises(NotDecrypted):
        Decrypter(SecretStr(key_pair().private)).opened({purpose.attribute: f"d1:{encrypted}"}, purpose)


def test_the_wrong_half_of_a_key_is_refused_at_the_start_and_not_shown() -> None:
    made = key_pair()
    pem = made.private
    for given in (pem, pem.splitlines()[1], "/etc/key.pem"):
        with pytest.raises(SettingsWrong, match="AMENDS_PRODUCER__ENCRYPTION_KEY") as refused:
            load_settings(ProducerSettings, "producer", {"AMENDS_PRODUCER__ENCRYPTION_KEY": given})
        assert pem.splitlines()[1][:30] not in str(refused.value)
    for given in (made.public, pem + made.public, pem.splitlines()[1], pem[:-40], "/etc/key.pem"):
        with pytest.raises(SettingsWrong, match="AMENDS_COMPENSATOR__DECRYPTION_KEYS") as refused:
            load_settings(CompensatorSettings, "compensator", {"AMENDS_COMPENSATOR__DECRYPTION_KEYS": given})
        assert pem.splitlines()[1][:30] not in str(refused.value)


def test_a_compensator_without_a_key_does_not_start_on_a_lane_that_needs_one() -> None:
    tools, kafka = HandlerRegistry(), KafkaSettings(lanes=("shop",))
    tools.add(posting(print))
    with pytest.raises(SettingsWrong, match=r"shop\.post reads a secret"):
        lanes_to_serve(kafka, CompensatorSettings(), tools)
    settings = CompensatorSettings(decryption_keys=SecretStr(key_pair().private))
    assert lanes_to_serve(kafka, settings, tools) == ("shop",)


@pytest.mark.parametrize("matched", [{"agent_tool": "shop.delete"}, {"covers": ("shop.reply",)}])
def test_an_undo_that_is_matched_with_other_calls_reads_no_secret(matched: dict[str, Any]) -> None:
    tool = compensable("shop.post")(secret("token")(lambda token: None))
    with pytest.raises(ContractError, match="a secret never matches"):
        tool.undo(arguments={"token": "input.token"}, **matched)(lambda token: None)


class ExpiredError(Exception):
    pass


@pytest.mark.usefixtures("keys")
@pytest.mark.parametrize("first", [ExpiredError, TimeoutError])
@pytest.mark.parametrize("named_by", ["input.name", "output.id"])
def test_a_step_that_is_sent_again_with_a_renewed_secret_is_undone_with_that(
    pipeline: MemoryPipeline, first: type[Exception], named_by: str
) -> None:
    seen: list[str] = []

    @compensable("shop.post", refused_by=(ExpiredError,), idempotency="key")
    def post(name: str, token: Annotated[str, Secret], *, key: str = KEY) -> dict[str, str]:
        if token != TOKEN:
            raise first
        return {"id": name}

    @post.undo(arguments={"post_id": named_by, "token": "input.token"})
    def take_down(post_id: str, token: str) -> None:
        seen.append(token)

    with pipeline.failing(post):
        for token in ("the old one", TOKEN):
            with suppress(first):
                post.options(call_id="line-1")("post_1", token)
    pipeline.work(60)
    assert (pipeline.end(), seen) == (["COMPENSATED"], [TOKEN])


def test_a_secret_with_another_digest_is_not_returned() -> None:
    made, purpose = key_pair(), EncryptionContext("w", "shop.post", "token")
    held = {purpose.attribute: "d1:" + Encrypter(made.public)(b'"it"', purpose)}
    with pytest.raises(NotDecrypted, match="is missing from, or differs from"):
        Decrypter(SecretStr(made.private)).opened(held, purpose, "d2")


@pytest.mark.usefixtures("keys", "work_while_agents_wait")
@pytest.mark.parametrize("compares", [False, True])
def test_an_outstanding_undo_spares_the_same_call_made_again_with_a_renewed_secret(
    pipeline: MemoryPipeline, compares: bool
) -> None:
    seats, is_down = {"12A": "free"}, True

    @reversible("shop.hold")
    def hold(seat: str, token: Annotated[str, Secret]) -> None:
        seats[seat] = "held"

    def release(seat: str, token: str) -> NotUndone | None:
        if is_down:
            return NotUndone("down", retryable=False)
        seats[seat] = "free"
        return None

    arguments = {"seat": "input.seat", "token": "input.token"}
    if compares:
        hold.capture(lambda seat: seats[seat])
        hold.restore(arguments=arguments)(release)
    else:
        hold.undo(arguments=arguments, idempotency="natural", commutes=True)(release)
    pipeline.tools.add(hold)
    with workflow("w", lease="1d") as wf:
        wf.savepoint("s")
        hold("12A", "the old one")
        wf.undo_to("s")
        hold("12A", TOKEN)
    is_down = False
    pipeline.rule("undo_failed", Decision.RETRY)
    pipeline.work(30)
    assert seats == {"12A": "held"}
    assert any("was made again since" in incident.detail for incident in pipeline.incidents.values())


@pytest.mark.usefixtures("keys")
def test_an_operator_can_edit_an_undos_arguments_without_its_secret(pipeline: MemoryPipeline) -> None:
    seen: list[str] = []

    def delete(token: str) -> NotUndone | None:
        seen.append(token)
        return NotUndone("no such post", retryable=False) if len(seen) == 1 else None

    with pipeline.failing(post := posting(delete)):
        post("hello", TOKEN)
    pipeline.work(10)
    pipeline.rule("undo_failed", Decision.EDIT_ARGS, arguments=b'{"post_id": "post_2"}')
    pipeline.work(10)
    assert (pipeline.end(), seen) == (["COMPENSATED"], [TOKEN, TOKEN])


@pytest.mark.usefixtures("keys")
@pytest.mark.parametrize(
    ("masked", "bare"),
    [(RootModel[SecretStr](SecretStr(TOKEN)), TOKEN), ({SecretStr(TOKEN)}, [TOKEN])],
    ids=["root", "set"],
)
def test_a_masked_value_is_unmasked_at_any_depth(pipeline: MemoryPipeline, masked: object, bare: object) -> None:
    seen: list[object] = []
    post = compensable("shop.post")(secret("token")(lambda token: None))
    post.undo(arguments={"token": "input.token"})(lambda token: seen.append(token))
    with pipeline.failing(post):
        post(masked)
    pipeline.work(5)
    assert seen == [bare]


@pytest.mark.usefixtures("keys")
def test_a_secret_that_refers_to_itself_is_refused(pipeline: MemoryPipeline) -> None:
    circle: list[object] = []
    circle += [circle, circle]
    with workflow("w"), pytest.raises(Rejected, match="cannot be serialized"):
        posting(print)("hello", circle)


@pytest.mark.usefixtures("keys")
def test_the_token_of_a_header_is_a_secret_by_itself(pipeline: MemoryPipeline) -> None:
    with pipeline.failing(
        post := posting(lambda header: NotUndone(f"{header.split()[1]} is revoked", retryable=False))
    ):
        post("hello", "Bearer sk_live_51HxAbCd")
    pipeline.work(5)
    assert b"(secret) is revoked" in all_that_is_kept(pipeline)


def test_an_undo_that_names_a_model_with_a_masked_field_is_refused() -> None:
    @compensable("shop.sign_up")
    def sign_up(login: Login) -> None: ...

    with pytest.raises(ContractError, match="mark all of 'login' as secret"):
        sign_up.undo(arguments={"login": "input.login"})(lambda login: None)


def test_a_recorder_takes_no_contract_whose_undo_reads_a_secret() -> None:
    with pytest.raises(ValueError, match="the recorder cannot store"):
        recorder.step("shop.post", {"token": TOKEN}, contract=posting(print).tool.contract)


def test_a_test_of_an_agent_needs_no_key() -> None:
    with memory_runtime() as memory, workflow("w"):
        posting(print)("hello", TOKEN)
    assert b"customer" not in b"".join(map(encode, memory.ledger.steps("w")))


@pytest.mark.usefixtures("work_while_agents_wait")
def test_calls_with_secrets_on_different_resources_are_not_taken_for_a_repeat(pipeline: MemoryPipeline) -> None:
    cities, is_down = {"ada": "Rome", "bob": "Oslo"}, True

    @reversible("shop.move", resources=["input.customer"])
    def move(customer: str, city: str, token: Annotated[str, Secret]) -> None:
        cities[customer] = city

    move.capture(lambda customer: cities[customer])

    @move.restore(arguments={"customer": "input.customer", "city": "captured"})
    def move_back(customer: str, city: str) -> NotUndone | None:
        if is_down:
            return NotUndone("down", retryable=False)
        cities[customer] = city
        return None

    pipeline.tools.add(move)
    with workflow("w", lease="1d") as wf:
        wf.savepoint("s")
        move("ada", "Bonn", TOKEN)
        wf.undo_to("s")
        move("bob", "Pisa", TOKEN)
    is_down = False
    pipeline.rule("undo_failed", Decision.RETRY)
    pipeline.work(30)
    assert cities == {"ada": "Rome", "bob": "Pisa"}
