"""Contracts as data, and the precedence of their sources."""

from __future__ import annotations

import json
import logging
import re
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any

import pytest
import yaml
from tests.architecture.source_roots import ROOT

from amends.common.config.loader import load_settings
from amends.producers import ProducerSettings, recorder, workflow
from amends.producers.testing import Memory, memory_runtime
from amends.schemas.attributes.contracts import DECLARED
from amends.schemas.contract import ALLOW, RESULT, STRICT, Contract, Effect, Idempotency
from amends.schemas.payload.encrypted import encrypted_parameters
from amends.schemas.serialization.codec import decode_as, encode
from amends.tools import KEY, ContractError, Secret, Undone, compensable, read_only
from amends.tools.overrides.from_data import contract_from
from amends.tools.overrides.precedence import META_KEY, ContractSources, contract_from_meta

DELETE = {"method": "DELETE", "url": "{base}/orders/{output.id}"}
UNDO = {"http": DELETE, "credentials": "shop"}
VERIFY = {"http": {**DELETE, "method": "GET"}, "undone_when": 404}
BY_KEY = {"method": "GET", "url": "{base}/orders/{key}"}
CANCEL = {"mcp": {"tool": "cancel", "arguments": {"id": "{output.id}"}}}
OF_SERVER = {META_KEY: {"effect": "compensable", "undo": CANCEL, "residue": "the server's"}}


def undone_by(**undo: object) -> dict[str, Any]:
    return {"effect": "compensable", "undo": {**UNDO, **undo}}


def sending(**http: object) -> dict[str, Any]:
    return undone_by(http={**DELETE, **http})


@compensable("shop.order", idempotency="natural", lease="9s")
def order(item: str, card: Annotated[str, Secret] = "") -> dict[str, int]:
    return {"id": 7}


@order.undo(arguments={"id": "output.id"}, idempotency="natural", lane="sales", window="1d")
def cancel(id: int) -> None: ...


@order.verify
def is_cancelled(id: int) -> Undone:
    return Undone()


def overlaid(**description: object) -> Contract:
    return ContractSources({"tools": {"shop.order": description}}).of_tool(order.tool)[0]


def recorded(memory: Memory) -> list[Contract]:
    return [decode_as(Contract, step.contract) for step in memory.ledger.steps("w") if step.contract]


# --- one description ------------------------------------------------------------------------------------------------


def test_data_and_decorators_declare_the_same_contract_with_the_same_names() -> None:
    options: Any = {"key_ttl": "1d", "lease": "9s", "approval": True, "resources": ["input.item"], "version": "2"}
    of_undo: Any = {"window": "30d", "attempts": 3, "lane": "sales", "residue": "a mail"}

    @compensable("shop.order", **options)
    def declared(item: str, *, key: str = KEY) -> None: ...

    @declared.undo(arguments={"id": "output.id"}, **of_undo)
    def undo(id: int, *, key: str = KEY) -> None: ...

    request = {**DELETE, "headers": {"Idempotency-Key": "{key}"}}
    contract = contract_from("shop.order", {**undone_by(http=request, **of_undo), **options, "idempotency": "key"})
    by_code = declared.tool.contract
    assert contract.undo is not None
    assert (contract.undo.kind, contract.undo.handler) == ("http", "shop.order by http at shop")
    assert contract.undo.arguments == {"output.id": "output.id"}
    as_code = replace(
        contract.undo, kind="python", handler="shop.order", specification=None, arguments={"id": "output.id"}
    )
    assert replace(contract, undo=as_code, attributes={"undo_attempts": "fixed"}) == by_code


@pytest.mark.parametrize(
    ("description", "words"),
    [
        ({"efect": "none"}, r"tools\.shop\.order has no option 'efect'; did you mean 'effect'"),
        (sending(metod="GET"), r"tools\.shop\.order\.undo\.http has no option 'metod'; did you mean 'method'"),
        ({"effect": "harmless"}, "must be one of none, reversible"),
        ({"lease": 30}, "not a duration"),
        ({"approval": None}, "has no value"),
        ({"refused_by": ["builtins.OSError"]}, "does not prove that nothing happened"),
        ({"undo": UNDO}, "unclassified takes no undo"),
        ({"effect": "compensable", "verify": VERIFY}, "the tool has no undo"),
        ({"effect": "compensable", "undo": {"http": DELETE}}, "name of a connection"),
        ({**undone_by(window="1d"), "window": "2d"}, "keep only one"),
        ({**undone_by(), "probe": {"http": DELETE}}, "does not say what a response means"),
        (undone_by(idempotency="natural"), "Add a `verify`, or set `commutes: true`"),
        (undone_by(idempotency="key"), "does not send the key"),
        ({**undone_by(), "verify": {"http": BY_KEY, "still_there_when": 404}}, "the undo does not send a key"),
        (undone_by(**CANCEL), "exactly one of"),
        (undone_by(undone_when="status == `200`"), "must start from one of body"),
        (undone_by(undone_when="!body.open[?ref == '{key}']"), "not a template"),
        (undone_by(undone_when={"status": 200, "if": "body.id != '{output.id}'"}), "not a template"),
        (undone_by(undone_when="output.state == 'closed'"), "does not depend on the response"),
        *((undone_by(refused_when=status), "cannot prove this") for status in (500, 503, 302, 408, 202, True)),
        *((undone_by(already_undone_when=status), "cannot prove this") for status in (401, 403, 429)),
        ({**undone_by(), "probe": {**CANCEL, "absent_when": {"status": "error"}}}, "with an `if`"),
        (sending(url="https://example.com/orders"), "only a compensator's settings can name a host"),
        *(
            (sending(url=f"{{base}}{rest}"), "must be a plain path")
            for rest in (".evil.example/", "@evil/", ":81/", "{input.host}/", "//evil", "/../x", "/%2e%2e/x", "/a?b=c")
        ),
        *(
            (sending(headers={name: "x"}), "cannot set")
            for name in ("Host", "authorization", "X-Forwarded-Host", "a b")
        ),
        (sending(url="{base}/{outptu.id}"), "must start from one of input"),
        (sending(url="{base}/{output.}"), "not valid JMESPath"),
        (sending(json={"a": "{"}), "unmatched"),
        (sending(json={"id": {"output.id": None}}), "in quotes"),
        (sending(json={"a": "x" * 40_000}), "bytes, over"),
    ],
)
def test_an_invalid_contract_is_rejected_with_its_path(description: object, words: str) -> None:
    with pytest.raises(ContractError, match=words) as raised:
        contract_from("shop.order", description)
    assert raised.value.message.startswith("tools.shop.order")


ODD: list[object] = [None, True, 0, -1, 1.5, float("nan"), "", "a", "\ud800", [], [[]], [{}], [1], {}, {"a": []}, {1}]
PATHS = [
    *("effect", "undo", "probe", "verify", "window", "approval", "second_person", "resources"),
    *("refused_by", "idempotency", "duplicates", "fence", "around_waiting", "accepted_when", "failed_calls_max"),
    *(f"undo.{name}" for name in ("http", "credentials", "covers", "agent_tool", "lane", "undone_when", "undos_max")),
    *(f"undo.http.{name}" for name in ("method", "url", "query", "headers", "json", "form")),
]


@pytest.mark.parametrize("path", PATHS)
def test_any_value_in_any_field_gives_a_serializable_contract_or_a_contract_error(path: str) -> None:
    description = place = json.loads(json.dumps(undone_by()))
    *above, last = path.split(".")
    for name in above:
        place = place[name]
    for odd in ODD:
        place[last] = odd
        with suppress(ContractError):
            contract = contract_from("shop.order", description)
            assert decode_as(Contract, encode(contract)) == contract


def test_the_override_files_in_the_documents_are_valid() -> None:
    pages = [(ROOT / "docs" / name).read_text("utf-8") for name in ("guide/tools.md", "reference/contract-files.md")]
    blocks = re.findall(r"^```yaml\n(.*?)^```", "".join(pages), re.M | re.S)
    assert [ContractSources(yaml.safe_load(block)) for block in blocks if "python:" not in block]


def test_a_class_without_its_undo_is_unclassified_until_an_override_adds_one() -> None:
    bare = contract_from("shop.order", {"effect": "reversible"})
    assert (bare.effect, bare.attributes) == (Effect.UNCLASSIFIED, {DECLARED: "reversible"})
    assert contract_from("shop.order", {"undo": UNDO}, over=bare).effect is Effect.REVERSIBLE


# --- the override file ----------------------------------------------------------------------------------------------


def test_an_override_changes_only_what_it_names() -> None:
    own = order.tool.contract
    assert own.undo is not None
    assert overlaid() == own
    assert overlaid(approval="1h", window="2d", undo={"attempts": 2}) == replace(
        own,
        approval_ms=3_600_000,
        fence=STRICT,
        undo=replace(own.undo, window_ms=172_800_000, attempts_max=2),
        attributes={**own.attributes, "undo_attempts": "fixed"},
    )


def test_calls_are_no_longer_repeated_freely_once_an_override_says_that_a_repeat_is_an_effect() -> None:
    assert (order.tool.contract.duplicates, overlaid(idempotency="neither").duplicates) == (ALLOW, RESULT)


def test_an_undo_that_is_replaced_or_ruled_out_takes_its_verify_with_it() -> None:
    replaced, ruled_out = overlaid(undo=UNDO), overlaid(effect="irreversible")
    assert replaced.undo is not None
    assert (replaced.undo.kind, replaced.undo.idempotency, replaced.verify) == ("http", Idempotency.NEITHER, None)
    assert (ruled_out.undo, ruled_out.verify, ruled_out.fence) == (None, None, STRICT)


@pytest.mark.parametrize(
    ("description", "words"),
    [
        (sending(url="{base}/{input.card}"), "reads a secret"),
        (sending(json="{input}"), "reads a secret"),
        ({"probe": {"http": DELETE, "credentials": "shop", "present_when": "body.a == input.card"}}, "reads a secret"),
        (sending(url="{base}/{input.itme}"), "has no argument 'itme'; it has item, card"),
        (sending(url="{base}/{captured.a}"), "captures nothing"),
        ({"idempotency": "key"}, "takes no key"),
        ({"undo": {"idempotency": "key"}}, "does not send the key"),
        ({"probe": {"http": BY_KEY, "credentials": "shop", "absent_when": 404}}, "uses {key}"),
        ({"verify": None}, "may run late"),
    ],
)
def test_an_override_that_does_not_fit_the_function_keeps_it_from_being_called(description: object, words: str) -> None:
    with memory_runtime() as memory:
        memory.runtime.sources = ContractSources({"tools": {"shop.order": description}})
        with workflow("w"), pytest.raises(ContractError, match=words):
            order("cup")
    assert recorded(memory) == []


def test_no_override_stops_an_observed_agent(caplog: pytest.LogCaptureFixture) -> None:
    with memory_runtime(ProducerSettings(mode="observe")) as memory:
        memory.runtime.sources = ContractSources({"tools": {"shop.other": {"window": "1d"}}})
        with workflow("w"), recorder.step("shop.other") as step:
            step.succeed()
    assert "shop.other could not be recorded" in caplog.text


@pytest.mark.parametrize("description", [{"undo": UNDO}, {"effect": "irreversible"}])
def test_a_secret_is_not_encrypted_for_an_undo_that_an_override_has_removed(description: object) -> None:
    @compensable("shop.pay")
    def pay(card: Annotated[str, Secret]) -> dict[str, int]:
        return {"id": 1}

    @pay.undo(arguments={"card": "input.card"})
    def refund(card: str) -> None: ...

    with memory_runtime() as memory:
        memory.runtime.sources = ContractSources({"tools": {"shop.pay": description}})
        with workflow("w"):
            pay("4242")
    assert [encrypted_parameters(contract) for contract in recorded(memory)] == [()]
    with pytest.raises(ContractError, match="cannot be matched with other calls"):
        contract_from("shop.pay", {"undo": {"agent_tool": "shop.refund"}}, over=pay.tool.contract)


def test_an_override_cannot_silently_drop_covers() -> None:
    covering = contract_from("shop.order", undone_by(covers=["shop.add"]))
    with pytest.raises(ContractError, match=r"replaces an undo that covers shop\.add"):
        contract_from("shop.order", undone_by(), over=covering)
    with pytest.raises(ContractError, match="reads only one id"):
        contract_from("shop.order", undone_by(http={**DELETE, "json": "{input.item}"}, covers=["shop.add"]))
    assert contract_from("shop.order", undone_by(covers=[]), over=covering) == contract_from("shop.order", undone_by())


def test_an_override_for_an_unknown_tool_is_reported(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "amends")
    with memory_runtime() as memory:
        memory.runtime.sources = ContractSources(
            {"tools": {name: {} for name in ("shop.ordr", "pay", "a.met", "b.other")}}
        )
        with workflow("w"):
            order("cup")
            order("pot")
            for name in ("bank.pay", "a.met", "c.else"):
                with recorder.step(name) as step:
                    step.succeed()
    assert [message for message in caplog.messages if "overlay" in message or "override file" in message] == [
        "the overlay: tools has no 'shop.order', which is being called; is 'shop.ordr' a misspelling?",
        "the overlay: tools has no 'bank.pay', which is being called; is 'pay' a misspelling?",
        "this process never called these tools from the override file: b.other, pay, shop.ordr",
    ]


def test_a_read_only_tool_is_recorded_if_an_override_gives_it_an_effect() -> None:
    @read_only("shop.quote")
    def quote() -> dict[str, int]:
        return {"id": 1}

    with memory_runtime() as memory:
        memory.runtime.sources = ContractSources({"tools": {"shop.quote": undone_by()}})
        with workflow("w"):
            quote()
    assert [contract.effect for contract in recorded(memory)] == [Effect.COMPENSABLE]


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (None, "cannot read the override file"),
        ("tools: [", "cannot read the override file"),
        ("", "tools must be a mapping"),
        ("tool: {}", "did you mean 'tools'"),
        ("tools:\n  a.b: {}\n  a.b: {}", r"contracts\.yaml:3: 'a\.b' is given twice"),
        ("tools:\n  a.b: {undo: {atempts: 3}}", r"contracts\.yaml: tools\.a\.b\.undo has no option 'atempts'"),
        ("tools:\n  a.b:\n    undo:\n      # attempts: 3", r"contracts\.yaml:3: undo is blank"),
        ("tools:\n  a.b: {version: 2026-01-01}", "dates in quotes"),
        ("tools: !!python/object/apply:os.getpid []", "cannot read the override file"),
    ],
)
def test_an_invalid_override_file_is_rejected_at_the_start(tmp_path: Path, text: str | None, words: str) -> None:
    file = tmp_path / "contracts.yaml"
    if text is not None:
        file.write_text(text)
    told = load_settings(ProducerSettings, "producer", {"AMENDS_PRODUCER__OVERLAY_FILE": str(file)})
    with pytest.raises(ContractError, match=words), memory_runtime(told):
        pass


# --- servers --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("by_code", "overrides", "residue"),
    [(False, False, "the server's"), (True, False, "the code's"), (False, True, "ours"), (True, True, "ours")],
)
def test_code_wins_over_the_server_and_the_override_file_over_both(
    by_code: bool, overrides: bool, residue: str
) -> None:
    contract = contract_from("shop.order", undone_by(residue="the code's")) if by_code else None
    with memory_runtime() as memory:
        memory.runtime.sources = ContractSources({"tools": {"shop.order": {"residue": "ours"}} if overrides else {}})
        name = memory.runtime.sources.learn("shop", "order", OF_SERVER)
        with workflow("w"), recorder.step(name, contract=contract) as step:
            step.succeed({"id": 1})
    (undo,) = (contract.undo for contract in recorded(memory))
    assert undo is not None
    assert (undo.residue, undo.kind) == (residue, "http" if by_code else "mcp")


def test_a_server_names_its_own_tools_at_its_own_connection_and_lane() -> None:
    contract = contract_from_meta("shop", "payments.charge", OF_SERVER)
    assert contract is not None
    assert contract.undo is not None
    assert (contract.undo.handler, contract.undo.lane) == ("shop.payments.charge by mcp at shop", "shop")


@pytest.mark.parametrize(
    "options",
    [
        {"undo": {"http": DELETE}},
        {"undo": CANCEL, "verify": VERIFY},
        *({"undo": {**CANCEL, name: "payments"}} for name in ("credentials", "lane", "agent_tool")),
        {"undo": {**CANCEL, "covers": ["payments.charge"]}},
        {"undo": {**CANCEL, "lease": "9w"}},
        {"undo": CANCEL, "pivot": True},
        {"undo": CANCEL, "idempotency": "key"},
        {"effect": "none"},
        {"probe": {"mcp": {"tool": "find", "arguments": {"ref": "{key}"}}, "absent_when": "body.none"}},
        {"accepted_when": "output" + " | [@, @]" * 60 + " | to_string(@)"},
        {"accepted_when": "output[?" + "`[1, 2]`[?" * 40 + "@" + "]" * 41},
        {"undo": {"mcp": {"tool": "cancel", "arguments": {"id": "{output" + " | to_string([@])" * 60 + "}"}}}},
        {"accepted_when": f"output[{'9' * 5_000}]"},
    ],
)
def test_a_servers_contract_with_forbidden_options_is_ignored(
    options: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    sources = ContractSources()
    sources.learn("shop", "order", OF_SERVER)
    name = sources.learn("shop", "order", {META_KEY: {"effect": "compensable", **options}})
    assert sources.of_step(name, None)[0] == Contract("shop.order", Effect.UNCLASSIFIED)
    assert "ignoring the contract" in caplog.text


def test_hints_make_no_contract() -> None:
    assert contract_from_meta("shop", "order", {"readOnlyHint": True, "idempotentHint": True}) is None
