"""Validate a tool's declaration. Each violation raises a ContractError that names the line and what to change."""

from __future__ import annotations

import difflib
import inspect
from collections.abc import Mapping
from typing import Any, Protocol

from jmespath.exceptions import JMESPathError

from amends.schemas.contract import COMPARE, HTTP, Contract, Effect, Idempotency, UndoTerms, lane_of
from amends.schemas.payload.codec import SecretDigest
from amends.schemas.rules.prevention import list_advice
from amends.tools.arguments.amounts import amount_expressions
from amends.tools.arguments.call_conditions import ALWAYS, NEVER
from amends.tools.arguments.conversion import is_vague
from amends.tools.arguments.expressions import (
    ROOTS,
    Resolved,
    Unresolved,
    argument_named_by,
    needs_outcome_for,
    paths_read,
)
from amends.tools.arguments.injected import Injection
from amends.tools.arguments.unset_fields import restore_unset_fields
from amends.tools.definition.accepted_undos import find_unconfirmed_undo, warn_of_unconfirmed_undo
from amends.tools.definition.expression_checks import find_function_error, find_type_mismatch, hint_at_literal
from amends.tools.definition.handlers import Handler, Role
from amends.tools.definition.options import is_lane
from amends.tools.definition.recording import find_reads
from amends.tools.definition.signature import Shape
from amends.tools.errors import ArgumentsDoNotFit, CannotResend, ContractError

UNDOABLE = (Effect.REVERSIBLE, Effect.COMPENSABLE)
CONDITIONS = {
    "existed_when": (("input", "captured", "output"), "output.created == `false`"),
    "destroys_data": (("input", "captured"), "captured.exists"),
}
"""The conditions on a call that can read its before-image: what each may read, and an example."""


class ToolDeclaration(Protocol):
    """The parts of a `Tool` that validation reads."""

    shape: Shape
    undo: Handler | None
    probe: Handler | None
    verify: Handler | None
    capture: Handler | None

    @property
    def name(self) -> str: ...
    @property
    def effect(self) -> Effect: ...
    @property
    def location(self) -> str: ...
    @property
    def contract(self) -> Contract: ...
    @property
    def not_recorded(self) -> frozenset[str]: ...


def check_takes_handlers(tool: ToolDeclaration, handler: Handler) -> None:
    """Check that the tool can have this handler, and that the handler can run outside the agent's process.

    An undo, verify or capture needs an undoable tool. A probe or preflight needs any tool with side effects. A tool
    without an effect of its own can only have a guard, for the transactions in which it sends SQL.
    """
    of_any = handler.role in (Role.PROBE, Role.PREFLIGHT)
    if tool.effect is Effect.NONE and handler.role is Role.VERIFY and handler.guards is not False:
        check_before_call(tool, handler)
    elif tool.effect is Effect.NONE or (not of_any and tool.effect not in UNDOABLE):
        raise ContractError(
            f"{handler.location}: {tool.name} is declared {tool.effect} at {tool.location}, so it takes no "
            f"{handler.role}. Declare it compensable or reversible, or remove the {handler.role}."
        )
    if handler.shape.self_name is not None:
        raise ContractError(
            f"{handler.location}: a handler runs in another process, where there is no {handler.shape.self_name!r}. "
            "Make it a function or a static method that gets what it needs from its arguments."
        )
    own = getattr(handler.shape.function, "tool", None)
    if own is not None and own.effect is not Effect.NONE:
        raise ContractError(
            f"{handler.location}: the {handler.role} of {tool.name} is itself the tool {own.name}, which cannot run "
            f"outside a workflow. Move the {handler.role} decorator below the tool decorator, next to the function."
        )


def check_undo(tool: ToolDeclaration, handler: Handler, terms: UndoTerms) -> None:
    """Check an undo's parameters against its argument expressions and options."""
    shape = handler.shape
    known = handler.shape.recorded
    for name, text in terms.arguments.items():
        if name not in known and not shape.takes_any_keyword:
            raise ContractError(f"{handler.location}: the undo has no parameter {name!r}{_nearest(name, known)}.")
        _check_expression(tool, handler, name, text)
    positional_kinds = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.VAR_POSITIONAL)
    positional = [
        n for n, p in known.items() if p.kind in positional_kinds and (n in terms.arguments or n in shape.required)
    ]
    if positional:
        raise ContractError(f"{handler.location}: {positional[0]!r} is positional-only, but handlers take keywords.")
    missing = sorted(shape.required - set(terms.arguments))
    if missing:
        raise ContractError(
            f"{handler.location}: the undo has no value for {', '.join(map(repr, missing))}. Add it to the undo's "
            f'arguments, such as arguments={{"{missing[0]}": "output.{missing[0]}"}}, or take the whole `step: Step`.'
        )
    if secrets_read(tool, terms) and (terms.agent_tool or terms.covers):
        raise ContractError(
            f"{handler.location}: an undo that takes a secret cannot use agent_tool or covers, because they match "
            "other calls by the undo's arguments and a secret never matches. Read the secret from the compensator's "
            "own configuration, or remove those options."
        )
    if terms.idempotency is Idempotency.KEY and not (handler.takes_key or handler.needs_step):
        raise ContractError(
            f'{handler.location}: idempotency="key", but the undo takes no key. Give it a parameter '
            "`idempotency_key: str = KEY` and pass it to the service."
        )


def secrets_read(tool: ToolDeclaration, terms: UndoTerms | None) -> dict[str, str]:
    """Map each undo parameter that receives a secret to the name of the call's secret argument."""
    named = {} if terms is None else {name: argument_named_by(text) for name, text in terms.arguments.items()}
    return {name: argument for name, argument in named.items() if argument and argument in tool.shape.secrets}


def _parse_paths(where: str, text: str) -> frozenset[tuple[str, ...]]:
    """Return the paths that an expression reads. Raises ContractError if it is invalid."""
    try:
        paths = paths_read(text)
    except JMESPathError as error:
        raise ContractError(f"{where} is not valid JMESPath: {str(error).splitlines()[0]}") from error
    wrong = find_function_error(text)
    if wrong is not None:
        raise ContractError(f"{where}: {wrong}.")
    return paths


def _check_expression(tool: ToolDeclaration, handler: Handler, name: str, text: str) -> None:
    where = f"{handler.location}: {name} = {text!r}"
    if not isinstance(text, str):
        raise ContractError(f'{where} is not a string: use a JMESPath expression, such as "output.id".')
    for path in _parse_paths(where, text):
        if not path or path[0] not in ROOTS:
            raise ContractError(f"{where} must start from one of {', '.join(ROOTS)}.")
        if path[0] == "captured" and handler.role is not Role.CAPTURE and tool.capture is None:
            raise ContractError(
                f"{where} reads `captured`, but {tool.name} captures nothing. Declare its `.capture` above the undo."
            )
        if path[0] == "input" and not (handler.role is Role.UNDO and argument_named_by(text) in tool.shape.secrets):
            _check_input(tool, where, path[1:])
    whole = argument_named_by(text)
    if whole in tool.shape.masking and whole not in tool.shape.secrets:
        raise ContractError(
            f"{where} contains a pydantic secret, which is not recorded. Select only the fields that are needed, or "
            f"mark all of {whole!r} as secret so that it is encrypted for the undo."
        )
    never = find_type_mismatch(tool.shape, handler.shape, name, text)
    if never is not None:
        raise ContractError(f"{where}: {never}.")


def check_capture(tool: ToolDeclaration, handler: Handler, writes: str) -> None:
    """Check a capture and its `writes` expression. It runs in the agent, and again in a compensator."""
    check_before_call(tool, handler)
    if writes:
        _check_expression(tool, handler, "writes", writes)
    if (predicts := handler.predicts) is None:
        return
    check_takes_handlers(tool, predicts)
    check_before_call(tool, predicts, ("captured",))
    if predicts.asynchronous > handler.asynchronous:
        raise _writes_error(
            f"{predicts.location}: the capture of {tool.name} is synchronous, so its `writes` function cannot be "
            "awaited. Make both plain functions, or both coroutine functions."
        )
    if "captured" in list(tool.shape.recorded):  # a contract whose tool is not known yet "has" every name
        raise _writes_error(
            f"{predicts.location}: a `writes` function receives the before-image as `captured`, which is also an "
            f"argument of {tool.name}. Rename that argument, or give `writes` as a JMESPath expression."
        )


def check_before_call(tool: ToolDeclaration, handler: Handler, supplied: tuple[str, ...] = ()) -> None:
    """Check a capture, a preflight or a transaction's guard. They have no step, but only the input and `supplied`."""
    shape = handler.shape
    known = tool.shape.recorded
    role = handler.role
    if handler.needs_step or handler.takes_key:
        why = "this guard's tool is not recorded" if role is Role.VERIFY else f"a {role} runs before the call"
        raise ContractError(
            f"{handler.location}: {why}, so it cannot take the step or the key. It can take "
            f"these arguments of {tool.name}: {', '.join(known) or '(none)'}."
        )
    if tool.shape.asynchronous < shape.asynchronous and role is not Role.VERIFY:
        raise ContractError(
            f"{handler.location}: {tool.name} is synchronous, so its {role} cannot be awaited. Make the {role} a plain "
            "function too, or make the tool a coroutine function."
        )
    for name, parameter in shape.recorded.items():
        if parameter.kind is inspect.Parameter.POSITIONAL_ONLY:
            raise ContractError(f"{handler.location}: {name!r} is positional-only, but handlers take keywords.")
        if name in tool.shape.secrets and name not in tool.shape.injected:
            raise ContractError(
                f"{handler.location}: {name!r} is a secret, so a {role} would receive only its digest. Read the secret "
                f"from your own configuration inside the {role}."
            )
        if name in shape.required and name not in known and name not in supplied:
            raise ContractError(f"{handler.location}: {tool.name} has no argument {name!r}{_nearest(name, known)}.")


def _check_call_expression(
    tool: ToolDeclaration, option: str, text: str, example: str, roots: tuple[str, ...] = ("input", "output")
) -> None:
    where = f"{tool.location}: {option} = {text!r}"
    paths = _parse_paths(where, text)
    if option in CONDITIONS and not paths and text not in (ALWAYS, NEVER):
        raise ContractError(f'{where} is a constant. Write a condition, such as "{example}".')
    for path in paths:
        if not path or path[0] not in roots:
            hint = hint_at_literal(text)
            raise ContractError(f'{where} must start from {" or ".join(roots)}, such as "{example}".{hint}')
        if path[0] == "input":
            _check_input(tool, where, path[1:])


def _check_input(tool: ToolDeclaration, where: str, path: tuple[str, ...]) -> None:
    secrets = tool.shape.secrets
    known = tool.shape.recorded
    if path and path[0] not in known:
        raise ContractError(f"{where}: {tool.name} has no argument {path[0]!r}{_nearest(path[0], known)}.")
    if path and tool.shape.injected.get(path[0]) is Injection.DECLARED and path[0] not in secrets:
        raise ContractError(
            f"{where} reads {path[0]!r}, which is marked NotRecorded. Pass the value that is needed as an argument of "
            "its own, or return it from the tool."
        )
    if secrets and (not path or path[0] in secrets):
        raise ContractError(
            f"{where} reads a secret ({', '.join(sorted(secrets))}), which is recorded as a digest. Only an undo can "
            f'receive a secret, and only as a whole argument, such as "input.{min(secrets)}".'
        )


def _nearest(name: str, known: Mapping[str, Any]) -> str:
    near = difflib.get_close_matches(name, known, 1)
    return f"; did you mean {near[0]!r}" if near else f"; it has {', '.join(known) or 'none'}"


def check_probe(tool: ToolDeclaration, handler: Handler) -> None:
    """Check that a probe requires nothing but the step and the key."""
    if handler.shape.required:
        required = sorted(handler.shape.required)
        names = ", ".join(f"{name!r} without its type" if name == "step" else repr(name) for name in required)
        raise ContractError(
            f"{handler.location}: a probe can take only `step: Step` and the call's key (default `KEY`), not {names}. "
            "Read the call's arguments from `step.input`."
        )


def check_conditions(tool: ToolDeclaration, terms: Contract) -> None:
    """Check the tool's `CONDITIONS` as far as that is possible before its handlers are declared."""
    for option, (roots, example) in CONDITIONS.items():
        if text := getattr(terms, option):
            _check_call_expression(tool, option, text, example, roots)


def check_whole(tool: ToolDeclaration, contract: Contract) -> None:
    """Check the rules that involve several handlers, once all of them are declared."""
    undo = contract.undo
    verify = tool.verify
    if tool.shape.unresolved and tool.undo is not None and undo is not None:
        check_undo(tool, tool.undo, undo)  # a class that is defined below the tool may have made an argument secret
    if contract.accepted_when:
        _check_call_expression(tool, "accepted_when", contract.accepted_when, "output.status == 'pending'")
    for option in CONDITIONS:
        text = getattr(contract, option)
        if text and tool.capture is None and any(path[0] == "captured" for path in paths_read(text)):
            raise ContractError(
                f"{tool.location}: {option} = {text!r} reads `captured`, but {tool.name} captures nothing. "
                "Add a `.capture`."
            )
    for option, text in amount_expressions(contract).items():
        _check_call_expression(tool, option, text, f"input.{option}")
    if tool.probe is not None and not is_lane(lane_of(contract)):
        raise ContractError(
            f"{tool.probe.location}: the probe of {tool.name} would use the lane {lane_of(contract)!r}, which is not "
            "valid in a topic name. Use only letters, digits, '_' or '-' before the first dot of the tool's name."
        )
    if verify is not None and tool.effect is not Effect.NONE:
        if undo is None:
            raise ContractError(
                f"{verify.location}: {tool.name} has a verify handler but no undo. "
                "A verify handler checks whether an undo took "
                "effect. Add `.undo`, or use `.probe` to check whether the call took effect."
            )
        missing = sorted(verify.shape.required - (set(undo.arguments) - set(undo.optional_arguments)))
        if missing:
            raise ContractError(
                f"{verify.location}: the verify handler receives the undo's arguments "
                f"({', '.join(undo.arguments) or 'none'}), "
                f"which do not always include {', '.join(map(repr, missing))}. Make it a required argument of the "
                "undo, or take `step: Step`."
            )
    where = tool.undo.location if tool.undo is not None else tool.location
    compares = contract.restores == COMPARE
    if compares and tool.capture is None:
        raise ContractError(
            f'{where}: restores="compare" needs the values from before and after the call, but nothing reads them. '
            f"Add a `.capture` to {tool.name}."
        )
    if compares and tool.capture is not None and not tool.capture.overwrites:
        raise ContractError(
            f"{tool.capture.location}: overwrites=False, but the undo of {tool.name} restores the captured value. "
            "Remove the option."
        )
    if compares and tool.capture is not None:
        _check_runs_in_compensator(tool, tool.capture, contract)
    if tool.capture is not None and (contract.writes or tool.capture.predicts) and not compares:
        raise _writes_error(
            f"{tool.capture.location}: `writes` is used only by an undo that compares before it restores. "
            f'Set restores="compare" on the undo of {tool.name}, or remove `writes`.'
        )
    warn_of_unconfirmed_undo(contract, tool.undo)
    if undo is None or undo.idempotency is not Idempotency.NATURAL or undo.commutes:
        return
    if verify is None and not compares:
        raise ContractError(
            f'{where}: an undo with idempotency="natural" may run late and overwrite a newer change. Add a `.verify` '
            f'to {tool.name}, set restores="compare" if the undo restores what a `.capture` read, or set '
            "commutes=True if its order relative to other changes does not matter."
        )


def _check_runs_in_compensator(tool: ToolDeclaration, capture: Handler, contract: Contract) -> None:
    reads = find_reads(tool.shape, contract, capture)
    for name in capture.shape.recorded:
        how = tool.shape.injected.get(name)
        unrecorded = how in (Injection.DECLARED, Injection.CONTEXT) and name in capture.shape.required
        is_read = how is Injection.CONTEXT and name in reads
        if (unrecorded and not is_read) or (how is Injection.MARKED and name in tool.shape.secrets):
            raise ContractError(
                f"{capture.location}: the capture runs again in a compensator, where there is no {name!r}, because it "
                f"is not recorded. Pass what the capture needs to {tool.name} as an argument of its own, name that "
                f"part of {name!r} in the undo's arguments, or record {name!r} with `Annotated[..., Recorded]`."
            )


def problems(tool: ToolDeclaration) -> list[str]:
    """Return warnings about a valid declaration: the cases in which it will need an operator."""
    contract = tool.contract
    found = [text for _, text in list_advice(contract)]
    if contract.undo is not None:
        predicts = tool.capture is not None and tool.capture.predicts is not None
        is_write_known = predicts or (contract.writes and not needs_outcome_for(contract.writes))
        if contract.restores == COMPARE and not is_write_known:
            found.append(
                f"the capture handler of {tool.name} does not say what the call writes: a crash inside the call, after "
                "its effect, needs an operator. Give the capture `writes`"
            )
        resends = contract.call.idempotency is not Idempotency.NEITHER and contract.restores != COMPARE
        if resends and contract.probe is None and (injected := sorted(tool.not_recorded)):
            found.append(
                f"{tool.name} has no probe and cannot be re-sent without {', '.join(injected)}, which is not recorded: "
                "a call with an unknown outcome may need an operator"
            )
    for shape in (handler.shape for handler in (tool.undo, tool.verify) if handler is not None):
        if unknown := shape.list_unknown():
            found.append(
                f"a handler of {tool.name} cannot get {', '.join(unknown)} as its annotated type, which names an "
                "unknown class. Import that class at run time, not under TYPE_CHECKING"
            )
    return [*found, *filter(None, (find_unconfirmed_undo(contract, tool.undo), find_blind_restore(contract)))]


def find_blind_restore(contract: Contract) -> str | None:
    """Return the warning for a request that writes a before-image back without reading the present value, or None."""
    undo = contract.undo
    if undo is None or undo.kind != HTTP or contract.restores == COMPARE:
        return None
    if not any(path[:1] == ("captured",) for text in undo.arguments.values() for path in paths_read(text)):
        return None
    return (
        f"the undo of {contract.tool_name} sends its before-image without comparing, so it overwrites a later change "
        "by another writer. Declare the object under `resources` instead"
    )


def check_argument_types(tool: ToolDeclaration, found: Resolved) -> Resolved | Unresolved:
    """Return `found` if its values match the undo's parameter types, otherwise the reason why they do not."""
    assert tool.undo is not None, "arguments were resolved for an undo"
    shape = tool.undo.shape
    terms = tool.contract.undo
    texts = {} if terms is None else terms.arguments
    for name, id_class in found.id_classes:
        # Given text instead of its id type, a driver may silently match nothing.
        if is_vague(shape.resolve(shape.hints.get(name, Any))):
            return Unresolved(
                f"{name} = {texts[name]} holds an id of type {id_class}, which is recorded as text: annotate {name!r} "
                f"with {id_class} or str"
            )
    for name, value in found.arguments.items():
        if isinstance(value, SecretDigest) or shape.fits_as_it_is(name, value):
            continue
        try:
            shape.fit({name: value})
        except ArgumentsDoNotFit as error:
            return Unresolved(f"{name} = {texts[name]} has the wrong type: {error.message}")
    return found


def call_with_recorded_input(tool: ToolDeclaration, recorded: Mapping[str, Any], key: str, unset: str) -> Any:
    """Call the tool's function with its recorded input."""
    shape = tool.shape
    positional = list[Any]()
    keywords = dict[str, Any]()
    unknown = sorted(set(recorded) - set(shape.recorded))
    if unknown or shape.required - set(recorded):
        raise CannotResend(
            f"{tool.location}: the call was recorded by another version of {tool.name}, with different parameters."
        )
    fitted = {**recorded, **shape.fit({n: v for n, v in recorded.items() if n not in shape.variable})}
    if unset and not restore_unset_fields(fitted, unset):
        raise CannotResend(
            f"{tool.location}: a model, id or array argument cannot be rebuilt; annotate it with its exact class."
        )
    supplied = shape.calling.supplied  # a wrapper passes these by keyword, so nothing may land in their place
    by_keyword = bool(supplied) and not any(fitted.get(n) for n in shape.variable if isinstance(fitted.get(n), list))
    for name, parameter in shape.recorded.items():
        if name in supplied and fitted.get(name, parameter.default) is parameter.default:
            continue
        if parameter.kind is inspect.Parameter.VAR_POSITIONAL:
            positional.extend(fitted.get(name, ()))
        elif parameter.kind is inspect.Parameter.VAR_KEYWORD:
            keywords.update(fitted.get(name, {}))
        elif parameter.kind is parameter.KEYWORD_ONLY or (
            by_keyword and parameter.kind is not parameter.POSITIONAL_ONLY
        ):
            keywords[name] = fitted.get(name, parameter.default)
        else:
            positional.append(fitted.get(name, parameter.default))
    if shape.key_name is not None:
        keywords[shape.key_name] = key
    return shape.function(*positional, **keywords)


def _writes_error(message: str) -> ContractError:
    error = ContractError(message)
    error.option_path = ("capture", "writes")
    return error
