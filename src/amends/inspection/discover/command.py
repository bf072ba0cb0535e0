"""The `amends discover` commands."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import json
import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Annotated

import typer

from amends.common.extras import install_command
from amends.console.advisor.chat import Endpoint
from amends.console.cli.exit_codes import FAILED, USAGE
from amends.console.cli.options import AsJson
from amends.console.cli.output import show_note
from amends.inspection.discover import files, llm
from amends.inspection.discover.batches import build_batches
from amends.inspection.discover.model import DiscoveryError, Findings, FoundTool, Suggestion
from amends.inspection.discover.openapi import find_server, list_operations, read_document, split_server
from amends.inspection.discover.proposals import propose
from amends.inspection.discover.python_tools import read_python_tools
from amends.inspection.discover.resources import propose_resources
from amends.schemas.text import escape_line
from amends.tools.contracts.url_patterns import parse_url_pattern
from amends.tools.errors import ContractError
from amends.tools.overrides.request_spec import CONNECTION_NAME

DEFAULT_KEY_VARIABLE = "OPENAI_API_KEY"
MCP_TIMEOUT_S = 60
LLM_TIMEOUT_S = 300

app = typer.Typer(
    add_completion=False,
    no_args_is_help=True,
    help="Propose contracts for tools. A proposal has no effect until you accept it.\n\n"
    "Exit codes: 0 done, 1 the LLM could not be asked, 2 a source, a file or an option is invalid.",
)

Output = Annotated[Path | None, typer.Option("--output", "-o", help="A new file to write to. Default: print.")]
ConnectionName = Annotated[
    str, typer.Option("--connection", help="The name of the compensator's connection to this service, such as shop.")
]
LlmUrl = Annotated[
    str | None,
    typer.Option("--llm-url", help="Also ask the LLM at this OpenAI-compatible base URL. It receives the schemas."),
]
LlmModel = Annotated[str | None, typer.Option("--llm-model", help="The model to ask.")]
LlmKeyEnv = Annotated[
    str | None,
    typer.Option(
        "--llm-key-env", help=f"The environment variable with the LLM's key. Default: {DEFAULT_KEY_VARIABLE}."
    ),
]


@app.command("python")
def from_python(
    sources: Annotated[list[str], typer.Argument(help="Modules, and agents or lists of tools as module:attribute.")],
    output: Output = None,
    as_json: AsJson = False,
    llm_url: LlmUrl = None,
    llm_model: LlmModel = None,
    llm_key_env: LlmKeyEnv = None,
) -> None:
    """Propose contracts for Python functions and the tools of agent frameworks. The modules are imported."""
    sys.path.insert(0, "")
    with _reporting_errors():
        _discover(lambda: read_python_tools(sources), _endpoint(llm_url, llm_model, llm_key_env), output, as_json)


@app.command("mcp")
def from_mcp(
    server: Annotated[list[str], typer.Argument(help="The server's URL or, after --, the command that starts it.")],
    connection: ConnectionName,
    token_env: Annotated[
        str | None, typer.Option("--token-env", help="The environment variable with the URL's bearer token.")
    ] = None,
    env: Annotated[
        list[str] | None, typer.Option("--env", help="An environment variable to pass on to the command. Repeatable.")
    ] = None,
    output: Output = None,
    as_json: AsJson = False,
    llm_url: LlmUrl = None,
    llm_model: LlmModel = None,
    llm_key_env: LlmKeyEnv = None,
) -> None:
    """Propose contracts for the tools of an MCP server, over streamable HTTP or stdio. No tool is called."""

    def read() -> list[FoundTool]:
        try:
            from amends.inspection.discover.mcp_tools import read_mcp_tools
        except ModuleNotFoundError:
            raise DiscoveryError(f"listing an MCP server needs an extra: {install_command('mcp')}") from None
        token = "" if token_env is None else _credential(token_env, "--token-env")
        passed = {name: _variable(name, "--env") for name in env or ()}
        try:
            return read_mcp_tools(server, _checked(connection), token=token, env=passed, timeout_s=MCP_TIMEOUT_S)
        except DiscoveryError as error:
            raise DiscoveryError(str(error).replace(token, "***") if token else str(error)) from None

    with _reporting_errors():
        _discover(read, _endpoint(llm_url, llm_model, llm_key_env), output, as_json)


@app.command("openapi")
def from_openapi(
    document: Annotated[Path, typer.Argument(help="An OpenAPI 3 or Swagger 2 file, in JSON or YAML.")],
    connection: ConnectionName,
    url: Annotated[
        str | None, typer.Option("--url", help="The service's URL, as your agent calls it. Default: the document's.")
    ] = None,
    output: Output = None,
    as_json: AsJson = False,
    llm_url: LlmUrl = None,
    llm_model: LlmModel = None,
    llm_key_env: LlmKeyEnv = None,
) -> None:
    """Propose REST resources and contracts from an OpenAPI document. The service is not contacted."""
    with _reporting_errors():
        endpoint = _endpoint(llm_url, llm_model, llm_key_env)
        _checked(connection)
        api = read_document(document)
        with_resources = functools.partial(propose_resources, server=_choose_server(find_server(api), url, connection))
        _discover(lambda: list_operations(api, connection), endpoint, output, as_json, with_resources)


def _choose_server(documented: str, given: str | None, connection: str) -> str:
    """Return the URL that the paths are below. One that is given without a path keeps the document's."""
    origin, path = split_server(documented)
    if given is not None:
        origin, own_path = split_server(parse_url_pattern("--url", given).text)
        path = own_path or path
    if not origin:
        origin = f"https://{connection}.example"
        show_note(f"The document names no host, so no request matches the resources at {origin}. Pass --url.")
    return origin + path


@app.command()
def accept(
    proposals: Annotated[Path, typer.Argument(help="A file that `amends discover` wrote.")],
    into: Annotated[Path, typer.Option("--into", help="The contract file to create or add to.")],
    names: Annotated[list[str] | None, typer.Argument(help="The proposals to accept.")] = None,
    everything: Annotated[bool, typer.Option("--all", help="Accept every proposal in the file.")] = False,
) -> None:
    """Copy proposals that you have checked into a contract file."""
    sys.path.insert(0, "")
    with _reporting_errors():
        if bool(names) == everything:
            raise DiscoveryError("either name the proposals to accept, or pass --all")
        accepted = files.accept(proposals, None if everything else names, into)
    typer.echo(escape_line(f"Accepted into {into}: {', '.join(accepted) or 'nothing'}"))


def _discover(
    read: Callable[[], list[FoundTool]],
    endpoint: Endpoint | None,
    output: Path | None,
    as_json: bool,
    propose: Callable[[list[FoundTool], list[Suggestion]], Findings] = propose,
) -> None:
    if output is not None and output.exists():  # it may be a contract file, or hold corrections
        raise DiscoveryError(f"{output} exists; remove it, or choose another file")
    with contextlib.redirect_stdout(sys.stderr):  # a module may print while it is imported
        tools = read()
    if not tools:
        raise DiscoveryError("found no tool in this source")
    suggestions, malformed, failure = ([], [], "") if endpoint is None else _ask_llm(endpoint, tools)
    findings = propose(tools, suggestions)
    findings.dropped[:0] = malformed
    _write(findings, output, as_json)
    if failure:
        show_note(f"amends discover: {failure}")
        raise typer.Exit(FAILED)


def _ask_llm(endpoint: Endpoint, tools: list[FoundTool]) -> tuple[list[Suggestion], list[str], str]:
    """Return the suggestions, why parts of the answers were dropped, and the failure that ended the asking, if any."""
    suggestions: list[Suggestion] = []
    malformed: list[str] = []
    batches = build_batches(tools)
    known = {tool.name for tool in tools}
    for number, batch in enumerate(batches, 1):
        where = f"request {number} of {len(batches)}"
        if len(batches) > 1:
            show_note(f"Asking the LLM about {len(batch.asked)} tools ({where}).")
        try:
            found, dropped = llm.ask(endpoint, batch)
        except DiscoveryError as error:
            left = sum(len(each.asked) for each in batches[number - 1 :])
            return suggestions, malformed, f"{error}. For {left} tools, only names and schemas were used."
        # A tool that is listed only as another's undo is asked about in its own batch.
        suggestions += [each for each in found if each.tool in batch.asked or each.tool not in known]
        malformed += [f"{where}: {why}" if len(batches) > 1 else why for why in dropped]
    return suggestions, malformed, ""


def _write(findings: Findings, output: Path | None, as_json: bool) -> None:
    proposed = findings.resources + findings.proposals
    if output is not None:
        contracts = {files.PROPOSALS: {each.name: each.contract for each in proposed}}
        text = json.dumps(contracts, indent=2) + "\n" if output.suffix.lower() == ".json" else files.render(findings)
        try:
            output.write_text(text, encoding="utf-8")
        except OSError as error:
            raise DiscoveryError(f"cannot write {output}: {error.strerror}") from None
    if as_json:
        typer.echo(json.dumps(dataclasses.asdict(findings), indent=2))
    elif output is None:
        typer.echo(files.render(findings), nl=False)
    if output is not None and output.suffix.lower() == ".json" and not as_json:  # JSON has no comments
        for proposal in proposed:
            for note in proposal.to_check:
                show_note(f"Check {proposal.name}: {note}")
        for why in findings.uncovered.values():
            show_note(f"{files.UNCOVERED} {why}")
    for why in findings.dropped:
        show_note(f"Dropped from the LLM's answer: {why}")
    if findings.resources or findings.uncovered:
        show_note(
            f"Resources: {len(findings.resources)}. Writing operations that none undoes: {len(findings.uncovered)}."
        )
    total = len(findings.proposals) + len(findings.without_proposal)
    show_note(f"Proposals for {len(findings.proposals)} of {total} tools. None has any effect until you accept it.")


def _endpoint(url: str | None, model: str | None, key_variable: str | None) -> Endpoint | None:
    if url is None and model is None and key_variable is None:
        return None
    if url is None or model is None:
        raise DiscoveryError("to ask an LLM, give both --llm-url and --llm-model")
    if not url.startswith(("http://", "https://")) or "@" in url or "?" in url:
        raise DiscoveryError("--llm-url must be http(s)://HOST[:PORT][/PATH], without user, password or query")
    needs_key = key_variable is not None or os.environ.get(DEFAULT_KEY_VARIABLE, "").strip()
    key = _credential(key_variable or DEFAULT_KEY_VARIABLE, "--llm-key-env") if needs_key else ""
    return Endpoint(url, model, LLM_TIMEOUT_S, key)


def _variable(name: str, option: str) -> str:
    if not os.environ.get(name, "").strip():  # the name is not shown, in case it is the secret itself
        raise DiscoveryError(f"{option} must be the name of an environment variable that is set")
    return os.environ[name]


def _credential(name: str, option: str) -> str:
    value = _variable(name, option).strip()
    if not (value.isascii() and value.isprintable()):
        raise DiscoveryError(f"the value of {name} has characters that a header cannot carry")
    return value


def _checked(connection: str) -> str:
    if CONNECTION_NAME.fullmatch(connection) is None:
        raise DiscoveryError(f"{connection!r} is not a valid connection name: use lowercase letters, digits and _")
    return connection


@contextlib.contextmanager
def _reporting_errors() -> Iterator[None]:
    try:
        yield
    except (DiscoveryError, ContractError) as error:
        show_note(f"amends discover: {error.message if isinstance(error, ContractError) else error}")
        raise typer.Exit(USAGE) from None
