"""Match a botocore call to a contract by its name, `aws.<service>.<method>`, and make it as a step.

Clients and resources from any session are covered, even those created earlier, and so are `upload_file` and
`batch_writer`. Transfers do not use the native CRT client while AWS is intercepted. aiobotocore, on which aioboto3 and
s3fs are built, has the same contracts. It may need an older botocore than the extra `aws` allows, so install
`amends[overlay]` in such an agent.

- A contract's name is `aws.<service>.<method>`, or a pattern such as `aws.sqs.*`.
- Reads, dry runs and requests for credentials pass. So do calls that only compute or receive something, such as KMS
  encryption, Bedrock inference and `receive_message`. A `read_only` contract lets any other call pass.
- Any other call without a contract follows the `unclassified` option. So does a write that another client signs for AWS
  or a compatible service, such as minio's or one to a presigned URL.
- Outside a workflow, a call that would be a step raises `OutsideWorkflow`. The operations in `housekeeping.py`, such as
  `delete_message`, pass there unless a contract matches them.
- botocore's retries and redirects are one step. A failed call has no effect only if AWS rejected every try with a 4xx
  error, or the try was never sent. Otherwise its outcome is unknown.
- If an operation takes an idempotency token and you pass none, amends sends the step's key, or a UUID derived from it
  where the key does not fit.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from amends.integrations.outgoing.boto.coverage import find_interceptions, find_unclassified_policy
from amends.integrations.outgoing.boto.housekeeping import is_housekeeping
from amends.integrations.outgoing.boto.item_locks import locking_items
from amends.integrations.outgoing.boto.locations import (
    Finding,
    Sender,
    current_sender,
    find_account,
    find_endpoint,
    sending_with,
)
from amends.integrations.outgoing.boto.operations import build_token, is_read, replace_token
from amends.integrations.outgoing.boto.origins import read_time, review_success
from amends.integrations.outgoing.boto.outcomes import read_error_code, read_status
from amends.integrations.outgoing.boto.records import record_input, record_output
from amends.integrations.outgoing.steps import Outcome, OutgoingCall, Verdict, is_exempt, make_call, unclassified_tool
from amends.schemas.contract import Effect
from amends.schemas.facts import Origin
from amends.tools.contracts.catalog import Catalog, ToolEntry
from amends.tools.definition.tool import Tool
from amends.tools.errors import OutsideWorkflow

Response = tuple[Any, dict[str, Any]]
"""botocore's HTTP response, and the parsed response."""

_ORIGINS = {Finding.OWN: Origin.OWN, Finding.UNCLEAR: Origin.UNCLEAR}


@dataclass(slots=True, repr=False)  # botocore logs its request context
class Exchange:
    """What the event hooks have seen of one call.

    Attributes:
        operation: The operation's model.
        parameters: The parameters, after the changes by other hooks.
        generated_tokens: The names of the idempotency tokens that the caller did not give.
        open_tries: The number of tries that have taken effect or may have.
    """

    operation: Any
    parameters: dict[str, Any]
    generated_tokens: list[str]
    open_tries: int = 0


def send_as_step(client: Any, exchange: Exchange, request: dict[str, Any], send: Callable[[], Response]) -> Response:
    """Send a serialized request with all its retries, and record it unless it only reads.

    Raises:
        AmendsError: Nothing was sent. botocore's own exceptions pass through.
    """
    tool = find_tool(exchange)
    if tool is None:
        return send()
    call = build_call(tool, locate(client, tool), exchange, request, send)
    with locking_items(tool.name, exchange.parameters), sending_with(Sender(client, call.own_key, tool.name)):
        response: Response = make_call(call)
    return response


def find_tool(exchange: Exchange) -> Tool | None:
    """Return the tool under which to record a call, or None to let it pass.

    Raises:
        AmendsError: The call is blocked.
    """
    from botocore import xform_name

    if exchange.parameters.get("DryRun") or is_exempt():
        return None
    service = exchange.operation.service_model.service_name
    name = f"aws.{service}.{xform_name(exchange.operation.name)}"
    naming = find_interceptions(service)
    reads = is_read(exchange.operation, exchange.parameters)
    if reads:  # only a contract under its exact name says otherwise
        naming = [each for each in naming if name in each.catalog.locations]
    for interception in naming:
        if (entry := _resolve(interception.catalog, name)).has_contract:
            return None if entry.effect is Effect.NONE else entry.tool
    if reads and not naming:
        return None
    if is_housekeeping(exchange.operation.service_model.signing_name, exchange.operation.name):
        return None
    policy = naming[0].unclassified if naming else find_unclassified_policy()
    try:
        return None if policy is None else unclassified_tool(name, policy)
    except OutsideWorkflow as error:
        error.what_to_do += _advise(name)
        raise


def _advise(name: str) -> str:
    return f' If no rollback needs to know of such calls, pass `contract("{name}", effect="none")` to `intercept`.'


def locate(client: Any, tool: Tool) -> dict[str, Any]:
    """Return where a client's call goes, which is recorded as `input.aws`. It may ask STS for the account."""
    has_handlers = tool.contract.undo is not None or tool.contract.probe is not None
    needs_account = has_handlers and client.meta.service_model.service_name != "s3"
    account = find_account(client) if needs_account else None
    return {"region": client.meta.region_name, "endpoint": find_endpoint(client), "account": account}


def build_call(
    tool: Tool, location: dict[str, Any], exchange: Exchange, request: dict[str, Any], send: Callable[[], Any]
) -> OutgoingCall:
    """Return the call that records a serialized request. For an async client, `send` returns an awaitable."""
    operation = exchange.operation
    parameters = exchange.parameters
    given = {name: value for name, value in parameters.items() if name not in exchange.generated_tokens}

    def send_with_key(key: str) -> Any:
        for name in exchange.generated_tokens if key else ():
            replace_token(request, parameters[name], build_token(operation, name, key))
        return send()

    return OutgoingCall(
        tool=tool,
        arguments={**record_input(operation.input_shape, given), "aws": location},
        send=send_with_key,
        judge=functools.partial(_judge, exchange, tool),
        replay=functools.partial(_replay, request["url"]),
        own_key=next((given[name] for name in operation.idempotent_members if name in given), ""),
        is_undone=lambda _: True,  # `_judge` reports a replay only if its effect has been undone
        advice=_advise(tool.name) if tool.effect is Effect.UNCLASSIFIED else "",
    )


@functools.lru_cache(maxsize=1024)
def _resolve(catalog: Catalog, name: str) -> ToolEntry:
    return catalog.resolve(name)


def _judge(exchange: Exchange, tool: Tool, result: Response | None, error: Exception | None) -> Outcome:
    """Classify a call by all its tries. Only an error's code is recorded, because its message can quote parameters."""
    if result is None:
        reason = type(error).__name__
    elif result[0].status_code < 300:
        output = record_output(exchange.operation.output_shape, result[1])
        output["_response"] = {"uncertain_tries": exchange.open_tries - 1, "at": read_time(result[1])}
        found = review_success(sender := current_sender.get(), tool, result[1], exchange.open_tries - 1)
        origin = _ORIGINS.get(found, Origin.EXISTED)
        may_repeat = exchange.open_tries > 1 and not exchange.operation.idempotent_members
        change = sender.change if sender and found is Finding.OWN and exchange.open_tries == 1 else ""
        return Outcome(
            Verdict.SUCCEEDED,
            output,
            origin=origin,
            is_replay=found is Finding.UNDONE,
            may_repeat=may_repeat,
            change=change,
        )
    else:
        reason = f"AWS answered {read_status(result[1])} {read_error_code(result[1])}"
    if exchange.open_tries == 0:
        return Outcome(Verdict.REFUSED, reason=reason)
    return Outcome(Verdict.UNKNOWN, reason=f"{reason}; {exchange.open_tries} of the tries may have taken effect")


def _replay(url: str, output: Mapping[str, Any] | None) -> Response:
    """Build the response of a call that an earlier process made. botocore's `after-call` hooks still run on it."""
    from botocore.awsrequest import AWSResponse

    fields = {name: value for name, value in (output or {}).items() if name != "_response"}
    metadata = {"HTTPStatusCode": 200, "HTTPHeaders": {}, "RetryAttempts": 0}
    return AWSResponse(url, 200, {}, None), {**fields, "ResponseMetadata": metadata}
