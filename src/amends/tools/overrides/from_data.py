"""Build a contract from data, such as an entry in `contracts.yaml`, on top of an existing contract.

The options and their rules are those of the decorators (`definition/options.py`). Each option that is given overrides
the existing value, and the others are kept. A handler given as a request replaces the existing handler entirely.
Replacing an undo also drops its verify and its comparison, which belonged to the old undo, but keeps its `agent_tool`
and `deletes_data`. `null` removes a handler.

The old undo's lane, window and `covers` are dropped as well. `agent_tool` and `covers` can match other calls only if
the undo's request reads a single id and nothing else. Otherwise `covers` is rejected, and `verify` or an operator
decides whether the agent has reverted the call.

The override file applies only inside workflows. An invalid file is rejected at the first workflow, or earlier if you
call `default_runtime()`. Errors that depend on the function, such as a missing or secret argument, reject its first
call; observe mode only logs them. An unknown tool name is not an error, because another agent may have that tool.
amends warns when a similarly named tool is called, and logs the unused names at INFO level on exit.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, cast

from amends.schemas.attributes.contracts import DECLARED, ENCRYPTED, NO_RESEND, REQUESTS, WHOLE_STEP
from amends.schemas.contract import (
    ALLOW,
    COMPARE,
    HTTP,
    MCP,
    PLAIN,
    PYTHON,
    RESULT,
    STRICT,
    CallTerms,
    Contract,
    Effect,
    Idempotency,
    ProbeTerms,
    UndoTerms,
    VerifyTerms,
    lane_of,
)
from amends.schemas.rules.retries import with_fixed_attempts
from amends.tools.arguments.amounts import AMOUNT_OPTIONS, amount_expressions
from amends.tools.arguments.expressions import paths_read, with_parsed_reads
from amends.tools.definition.accepted_undos import warn_of_unconfirmed_undo, with_landing_time
from amends.tools.definition.expression_checks import checked_expression, find_resource_error
from amends.tools.definition.handlers import Role, should_guard
from amends.tools.definition.options import (
    END_OF_RUN,
    DataShape,
    ProbeOptions,
    ToolOptions,
    UndoOptions,
    build_contract,
    build_probe_terms,
    build_undo_terms,
    check_guards,
    is_lane,
)
from amends.tools.definition.signature import Shape
from amends.tools.definition.validation import CONDITIONS, UNDOABLE
from amends.tools.errors import ContractError
from amends.tools.overrides.mcp_options import split_mcp_options, with_mcp_options
from amends.tools.overrides.request_spec import (
    CONNECTION_NAME,
    KEY_PLACEHOLDER,
    RequestHandlerName,
    RequestSpec,
    parse_handler_name,
    parse_request_spec,
    require_mapping,
    spec_keys,
)

DESCRIPTION_BYTES_MAX = 32_768
"""The size limit of a description. It is small because the contract is recorded with every call."""

CREDENTIALS = "credentials"
_OPTIONAL = "optional_arguments"
_OF_CODE = ("arguments", "restores", "refused_by", "refused_for_good_by")
_OF_UNDO = ("window", "residue")  # undo options that may also be given at the tool's level
_OPTIONS = {
    Role.UNDO: tuple(name for name in UndoOptions.__annotations__ if name not in _OF_CODE),
    Role.PROBE: tuple(ProbeOptions.__annotations__),
    Role.VERIFY: ("guards",),
}
_OF_CALL = tuple(name for name in ToolOptions.__annotations__ if name not in END_OF_RUN)
_KEYS = ("effect", *map(str, _OPTIONS), *_OF_UNDO, *_OF_CALL)
_FIELDS = {
    "version": ("tool_version",),
    "settles_in": ("settle_ms",),
    "done_within": ("accepted_ms", "answers_later"),
    "attempts": ("attempts_max",),
}
"""The fields that an option sets, unless the field has the option's name, with or without `_ms`."""


def contract_from(
    name: str, description: object, *, over: Contract | None = None, shape: Shape | None = None, source: str = "tools"
) -> Contract:
    """Return the contract that a mapping describes.

    Args:
        name: The tool's name.
        description: The tool's options and handlers, as in an entry of `contracts.yaml`.
        over: An existing contract that the description overrides.
        shape: The inspected signature of the tool's function, if it has one.
        source: The prefix of the paths in error messages.

    Raises:
        ContractError: The description is invalid. The message gives the path and what to change.
    """
    where = f"{source}.{name}"
    given = _as_json(where, description)
    given, of_proxy = split_mcp_options(given) if isinstance(given, Mapping) else (given, {})
    if of_proxy and shape is not None:
        raise ContractError(f"{where}.{min(of_proxy)} works only in `amends mcp-proxy`, not for {shape.location}.")
    spec = require_mapping(where, given, _KEYS)
    base = over or Contract(name, Effect.UNCLASSIFIED)
    effect = parse_effect(where, spec.get("effect", base.attributes.get(DECLARED, base.effect)))
    contract = _with_call(where, base, effect, _options(where, spec, _OF_CALL), shape)
    contract = _with_undo(where, contract, spec)
    contract = _with_probe(where, contract, spec)
    contract = with_mcp_options(where, _finished(_with_verify(where, contract, spec)), of_proxy)
    for role in (Role.UNDO, Role.PROBE):
        contract = with_fixed_attempts(contract, role, spec.get(role) or {})
    _check_whole(where, contract, spec, shape)
    if contract.undo is not None and contract.undo.kind != PYTHON:
        warn_of_unconfirmed_undo(contract, None)
    # Of an undo that is overridden, only the value shows whether it has declared the option.
    has_own_value = contract.undo is not None and contract.undo.settle_ms != CallTerms().settle_ms
    is_declared = has_own_value or "settles_in" in (spec.get(Role.UNDO) or ())
    return with_parsed_reads(with_landing_time(contract, declares_settles_in=is_declared))


def _as_json(where: str, description: object) -> Any:
    try:
        data = json.dumps(description, ensure_ascii=False, allow_nan=False).encode()
    except (TypeError, ValueError, RecursionError) as error:
        raise ContractError(f"{where} contains a value that is not JSON ({error}); put dates in quotes.") from error
    if len(data) > DESCRIPTION_BYTES_MAX:
        raise ContractError(f"{where} is {len(data)} bytes, over the limit of {DESCRIPTION_BYTES_MAX}.")
    return json.loads(data)


def parse_effect(where: str, given: object) -> Effect:
    """Return an effect class by its name, or by that of its decorator, in any case. Raises ContractError."""
    name = str(given).strip().lower()
    if name in ("read_only", "read-only", "read only", "readonly"):
        return Effect.NONE
    if not isinstance(given, str) or name not in tuple(Effect):
        raise ContractError(f"{where}.effect: {given!r} must be one of {', '.join(Effect)}.")
    return Effect(name)


def _options(where: str, spec: Mapping[str, Any], names: tuple[str, ...]) -> Any:
    """Return the entries listed in `names`, converted to the form that the decorators take."""
    options = {name: spec[name] for name in names if name in spec}
    for name, value in options.items():
        if value is None:
            raise ContractError(f"{where}.{name} has no value: give one, or leave it out.")
        if name in ("refused_by", "second_person") and not isinstance(value, list):
            raise ContractError(f"{where}.{name} must be a list.")
    return {name: tuple(cast("Any", value)) if isinstance(value, list) else value for name, value in options.items()}


def _overridden[Terms: (Contract, CallTerms, UndoTerms, ProbeTerms)](
    base: Terms, spec: Terms, options: Mapping[str, Any]
) -> Terms:
    """Return `base` with the fields that `options` set copied from `spec`."""
    fields = (field for name in options for field in _FIELDS.get(name, (name, f"{name}_ms")))
    return replace(base, **{field: getattr(spec, field) for field in fields if hasattr(spec, field)})


# --- the call -------------------------------------------------------------------------------------------------------


def _with_call(where: str, base: Contract, effect: Effect, options: Any, shape: Shape | None) -> Contract:
    # A recorder step has no function to inspect, so assume that its block can send the key.
    written = DataShape(where, "key" if shape is None else shape.key_name)
    spec = build_contract(effect, base.tool_name, written, options)
    spec = replace(spec, refused_by=options.get("refused_by", ()))
    call = _overridden(base.call, spec.call, options)
    if "idempotency" in options and call.key_ttl_ms is None:
        call = replace(call, key_ttl_ms=spec.call.key_ttl_ms)
    contract = replace(_overridden(base, spec, options), effect=effect, call=call)
    if spec.attributes:
        replaced = AMOUNT_OPTIONS if "amount" in options else ()  # these replace those below as a whole
        kept = {name: value for name, value in base.attributes.items() if name not in replaced}
        contract = replace(contract, attributes={**kept, **spec.attributes})
    if spec.fence == STRICT:
        contract = replace(contract, fence=STRICT)
    # The default of `duplicates` depends on the idempotency, so the two must change together.
    no_longer = base.call.idempotency is Idempotency.NATURAL and base.duplicates == ALLOW
    sets_only_idempotency = "idempotency" in options and "duplicates" not in options
    if sets_only_idempotency and (no_longer or base.duplicates == RESULT):
        contract = replace(contract, duplicates=spec.duplicates)
    if contract.repeatable and options.get("duplicates", ALLOW) != ALLOW:
        raise ContractError(f"{where}.duplicates has no effect on a repeatable tool; also set `repeatable: false`.")
    return contract


# --- handlers -------------------------------------------------------------------------------------------------------


def _handler(where: str, role: Role, given: object) -> dict[str, Any]:
    return require_mapping(where, given, (*_request_keys(role), *_OPTIONS[role]))


def _request_keys(role: Role) -> tuple[str, ...]:
    return (*spec_keys(role), CREDENTIALS, *((_OPTIONAL,) if role is Role.UNDO else ()))


def _is_request(spec: Mapping[str, Any], role: Role) -> bool:
    return any(name in spec for name in _request_keys(role))


def _requested(
    where: str, role: Role, spec: Mapping[str, Any], contract: Contract
) -> tuple[RequestSpec, dict[str, Any]]:
    """Return a handler's parsed request, and the contract fields that store it."""
    specification = {name: spec[name] for name in spec_keys(role) if name in spec}
    request = parse_request_spec(where, role, specification)
    of_undo = None if contract.undo is None else parse_handler_name(contract.undo.handler)
    connection = spec.get(CREDENTIALS, None if of_undo is None else of_undo.connection)
    if not isinstance(connection, str) or CONNECTION_NAME.fullmatch(connection) is None:
        raise ContractError(
            f"{where}.{CREDENTIALS} must be the name of a connection in the compensator's settings, made of lowercase "
            "letters, digits and _, such as github."
        )
    return request, {
        "handler": str(RequestHandlerName(contract.tool_name, request.kind, connection)),
        "kind": request.kind,
        "specification": json.dumps(specification, separators=(",", ":")).encode(),
    }


def _with_undo(where: str, contract: Contract, described: Mapping[str, Any]) -> Contract:
    without = replace(contract, undo=None, verify=None, restores=PLAIN, writes="")
    beside = {name: described[name] for name in _OF_UNDO if name in described}
    if described.get(Role.UNDO) is None and not beside:
        return without if Role.UNDO in described or contract.effect not in UNDOABLE else contract
    where = f"{where}.undo"
    spec = _handler(where, Role.UNDO, described.get(Role.UNDO, {}))
    if twice := sorted(beside.keys() & spec.keys()):
        raise ContractError(f"{where}.{twice[0]} is also set on the tool; keep only one of them.")
    if contract.effect not in UNDOABLE:
        raise ContractError(
            f"{where}: a tool whose effect is {contract.effect} takes no undo. "
            "Set `effect` to compensable or reversible."
        )
    options = _options(where, {**beside, **spec}, _OPTIONS[Role.UNDO])
    if _is_request(spec, Role.UNDO) or contract.undo is None:
        request, fields = _requested(where, Role.UNDO, spec, without)
        options = _with_overlap_options(where, contract.undo, request, options)
        terms = _undo_terms(where, contract.tool_name, options, sends_key=KEY_PLACEHOLDER in request.placeholders)
        arguments = {text: text for text in request.placeholders if text != KEY_PLACEHOLDER}
        later = terms.answers_later or "accepted_when" in request.cases
        terms = replace(terms, arguments=arguments, optional_arguments=_optional_arguments(where, spec, request))
        return replace(without, undo=replace(terms, answers_later=later, **fields))
    options.setdefault("lane", contract.undo.lane)
    terms = _undo_terms(where, contract.tool_name, options, sends_key=contract.undo.idempotency is Idempotency.KEY)
    return replace(contract, undo=_overridden(contract.undo, terms, options))


def _optional_arguments(where: str, spec: Mapping[str, Any], request: RequestSpec) -> tuple[str, ...]:
    """Accept only fields of the input. Elsewhere, a null is a recorded value that a restore must not skip."""
    given = spec.get(_OPTIONAL, [])
    in_body = [text for text in request.placeholders if text not in request.placeholders_outside_body]
    allowed = [text for text in in_body if {path[:1] for path in paths_read(text)} == {("input",)}]
    if not isinstance(given, list) or not all(text in allowed for text in given):
        raise ContractError(
            f"{where}.{_OPTIONAL} must be a list of `input.*` placeholders that only the request's body uses, "
            f"not its URL or headers. This request has: {', '.join(allowed) or 'none'}."
        )
    return tuple(sorted(given))


def _with_overlap_options(where: str, before: UndoTerms | None, request: RequestSpec, options: Any) -> Any:
    """Keep the replaced undo's `agent_tool` and `deletes_data`, and require its `covers`. Losing any could do harm."""
    if before is not None and before.covers and "covers" not in options:
        raise ContractError(
            f"{where} replaces an undo that covers {', '.join(before.covers)}: set `covers` explicitly, even if to []."
        )
    if options.get("covers") and len(set(request.placeholders) - {KEY_PLACEHOLDER}) > 1:
        raise ContractError(f"{where}.covers needs a request that reads only one id, by which other calls are matched.")
    if before is None:
        return options
    return {"agent_tool": before.agent_tool, "deletes_data": before.deletes_data, **options}


def _undo_terms(where: str, name: str, options: Any, *, sends_key: bool) -> UndoTerms:
    terms = build_undo_terms(name, DataShape(where, KEY_PLACEHOLDER if sends_key else None), options)
    if terms.idempotency is Idempotency.KEY and not sends_key:
        raise ContractError(
            f"{where}: idempotency is key, but the undo does not send the key. Add it to the request, such as "
            '`headers: {Idempotency-Key: "{key}"}`.'
        )
    return terms


def _with_probe(where: str, contract: Contract, described: Mapping[str, Any]) -> Contract:
    if described.get(Role.PROBE) is None:
        return replace(contract, probe=None) if Role.PROBE in described else contract
    where = f"{where}.probe"
    spec = _handler(where, Role.PROBE, described[Role.PROBE])
    if contract.effect is Effect.NONE:
        raise ContractError(f'{where}: a tool with effect "none" cannot have a probe. Remove the probe.')
    options = _options(where, spec, _OPTIONS[Role.PROBE])
    terms, settle_ms = build_probe_terms(contract.tool_name, DataShape(where), options)
    if _is_request(spec, Role.PROBE) or contract.probe is None:
        terms = replace(terms, **_requested(where, Role.PROBE, spec, contract)[1])
    else:
        terms = _overridden(contract.probe, terms, options)
    return replace(contract, probe=terms, call=replace(contract.call, settle_ms=settle_ms or contract.call.settle_ms))


def _with_verify(where: str, contract: Contract, described: Mapping[str, Any]) -> Contract:
    if described.get(Role.VERIFY) is None:
        return replace(contract, verify=None) if Role.VERIFY in described else contract
    where = f"{where}.verify"
    spec = _handler(where, Role.VERIFY, described[Role.VERIFY])
    if contract.undo is None:
        raise ContractError(
            f"{where} checks whether an undo took effect, but the tool has no undo. Add `undo`, or use `probe`."
        )
    check_guards(where, given := spec.get("guards"))
    if contract.verify is not None and given is not None and not _is_request(spec, Role.VERIFY):
        return replace(contract, verify=replace(contract.verify, guards=given))
    request, fields = _requested(where, Role.VERIFY, spec, contract)
    can_object = "in_use_when" in request.cases
    can_allow = "still_there_when" in request.cases
    guards = should_guard(given, contract.undo, can_object=can_object) and bool(given or can_object or can_allow)
    if guards and not can_allow:
        raise ContractError(f"{where} runs before the undo, and could never allow it. Add still_there_when.")
    return replace(contract, verify=VerifyTerms(**fields, guards=guards))


# --- the whole ------------------------------------------------------------------------------------------------------


def _check_whole(where: str, contract: Contract, spec: Mapping[str, Any], shape: Shape | None) -> None:
    undo = contract.undo
    is_blind = contract.verify is None and contract.restores != COMPARE
    if undo is not None and undo.idempotency is Idempotency.NATURAL and not undo.commutes and is_blind:
        raise ContractError(
            f"{where}.undo: with natural idempotency it may run late and overwrite a newer change. Add a `verify`, or "
            "set `commutes: true` if its order relative to other changes does not matter."
        )
    if undo is not None and ENCRYPTED in contract.attributes and (undo.agent_tool or undo.covers):
        raise ContractError(
            f"{where}.undo reads a secret, which cannot be matched with other calls: remove `agent_tool` and `covers`."
        )
    if contract.probe is not None and not is_lane(lane_of(contract)):
        raise ContractError(f"{where}.probe would use the lane {lane_of(contract)!r}, which is not a valid topic name.")
    for text in spec.get("resources", ()):
        if mistake := find_resource_error(text):
            raise ContractError(f"{where}.resources: {mistake}")
    if spec.get("accepted_when"):
        text = checked_expression(f"{where}.accepted_when", spec["accepted_when"], ("input", "output"))
        _check_reads(f"{where}.accepted_when", text, contract, shape)
    for option, (roots, _) in CONDITIONS.items():
        if isinstance(spec.get(option), str):
            _check_reads(
                f"{where}.{option}", checked_expression(f"{where}.{option}", spec[option], roots), contract, shape
            )
    for option, text in amount_expressions(contract).items():
        if option in spec:
            checked_expression(f"{where}.{option}", text, ("input", "output"))
            _check_reads(f"{where}.{option}", text, contract, shape)
    requests = requests_of(where, contract)
    for role, request in requests.items():
        for text in request.expressions if role in spec else ():
            _check_reads(f"{where}.{role}", text, contract, shape)
    if shape is not None and contract.restores != COMPARE and Role.PROBE in requests and requests[Role.PROBE].written:
        raise ContractError(
            f"{where}.probe.written is used only by an undo that compares before it restores. Remove it, or give the "
            "tool a `capture` and a `restore`."
        )
    # A lookup by a key that was never sent finds nothing. A probe would then report a call as absent, and a verify
    # would cause a second undo.
    by_key = {role for role, request in requests.items() if KEY_PLACEHOLDER in request.placeholders}
    if Role.PROBE in by_key and shape is not None and shape.key_name is None:
        raise ContractError(f"{where}.probe uses {{key}}, but {shape.location} does not send a key.")
    if Role.VERIFY in by_key and Role.UNDO in requests.keys() - by_key:
        raise ContractError(f"{where}.verify uses the undo's {{key}}, but the undo does not send a key.")


def requests_of(where: str, contract: Contract) -> dict[Role, RequestSpec]:
    """Return the contract's HTTP and MCP handlers by role. Raises ContractError if one is invalid."""
    handlers = {Role.UNDO: contract.undo, Role.PROBE: contract.probe, Role.VERIFY: contract.verify}
    return {
        role: parse_request_spec(where, role, json.loads(terms.specification or b"{}"))
        for role, terms in handlers.items()
        if terms is not None and terms.kind in (HTTP, MCP)
    }


def _check_reads(where: str, text: str, contract: Contract, shape: Shape | None) -> None:
    """Check an expression against the tool's signature. A recorder step has none, so its errors show at run time."""
    if shape is None:
        return
    for root, *path in paths_read(text):
        if root == "captured" and not contract.captures:
            raise ContractError(f"{where}: {text!r} reads `captured`, but {shape.location} captures nothing.")
        if root == "input" and path and path[0] not in shape.recorded:
            known = ", ".join(shape.recorded) or "none"
            raise ContractError(f"{where}: {text!r}: {shape.location} has no argument {path[0]!r}; it has {known}.")
        if root == "input" and shape.secrets and (not path or path[0] in shape.secrets):
            raise ContractError(f"{where}: {text!r} reads a secret, which a request cannot receive. Use an id instead.")


def _finished(contract: Contract) -> Contract:
    """Return the contract with its attributes and effect class updated to match its handlers."""
    undo = contract.undo
    of_undo_in_code = () if undo is not None and undo.kind == PYTHON else (WHOLE_STEP, ENCRYPTED)
    attributes = {k: v for k, v in contract.attributes.items() if k not in (DECLARED, REQUESTS, *of_undo_in_code)}
    if any(terms is not None and terms.kind != PYTHON for terms in (undo, contract.probe, contract.verify)):
        attributes[REQUESTS] = "yes"
    if undo is not None and undo.kind != PYTHON:
        # This reason is part of the encoded contract, so rewording it would change the digest.
        attributes.setdefault(NO_RESEND, "its compensator may have no code of it")
    if undo is None and contract.effect in UNDOABLE:
        return replace(contract, effect=Effect.UNCLASSIFIED, attributes={**attributes, DECLARED: contract.effect.value})
    return replace(contract, attributes=attributes)
