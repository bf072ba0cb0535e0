"""Attach amends to every client of aiobotocore, on which aioboto3 and s3fs are built.

These clients have botocore's event hooks. The contracts' captures and checks are synchronous and run in threads, so
they get a twin: a botocore client with the same credentials, endpoint and connection options.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

from amends.integrations._patching import patch
from amends.integrations.outgoing.boto.calls import Response, build_call, find_tool, locate
from amends.integrations.outgoing.boto.hooks import EXCHANGE, call_with_hooks
from amends.integrations.outgoing.boto.item_locks import locking_items_async
from amends.integrations.outgoing.boto.locations import Sender, current_sender, sending_with
from amends.integrations.outgoing.boto.origins import review_in_thread
from amends.integrations.outgoing.clients.layers import handled_above
from amends.integrations.outgoing.steps import make_call_async
from amends.integrations.outgoing.transfer import Trace, tracing
from amends.schemas.contract import Effect

_CONNECTION_OPTIONS = (
    *("s3", "proxies", "proxies_config", "client_cert", "connect_timeout", "read_timeout"),
    *("use_dualstack_endpoint", "use_fips_endpoint"),
)


def install() -> Callable[[], None]:
    """Intercept all clients, including existing ones, and return the function that stops doing so."""
    from aiobotocore.client import AioBaseClient

    return patch((AioBaseClient, "_make_api_call", call_with_hooks), (AioBaseClient, "_make_request", _make_request))


async def _make_request(original: Callable[..., Any], client: Any, operation: Any, request: Any, context: Any) -> Any:
    async def send() -> Any:
        trace = Trace()
        try:
            with handled_above(), tracing(trace):
                return await original(client, operation, request, context)
        finally:
            if exchange is not None:  # botocore's hooks do not see aiohttp's own retry
                exchange.open_tries += trace.has_hidden_try

    async def send_and_review() -> Any:
        http, parsed = await send()
        if http.status_code < 300:
            await review_in_thread(current_sender.get(), parsed)
        return http, parsed

    exchange = context.get(EXCHANGE)
    tool = None if exchange is None else find_tool(exchange)
    if tool is None:
        return await send()
    if tool.effect is Effect.UNCLASSIFIED:  # it has no handlers
        twin = None
        location = locate(client, tool)
    else:
        twin = await _find_twin(client)
        location = await asyncio.to_thread(locate, twin, tool)
    call = build_call(tool, location, exchange, request, send_and_review)
    async with locking_items_async(tool.name, exchange.parameters):
        with sending_with(None if twin is None else Sender(twin, call.own_key, tool.name)):
            return await make_call_async(replace(call, replay=partial(_replay, call.replay), is_undone=_is_undone))


async def _is_undone(_output: Any) -> bool:
    """Confirm a replay, which `build_call` reports only if its effect has been undone."""
    return True


def _replay(replay: Callable[[Any], Response], output: Any) -> Response:
    from aiobotocore.awsrequest import AioAWSResponse

    response, parsed = replay(output)
    return AioAWSResponse(response.url, response.status_code, response.headers, None), parsed


async def _find_twin(client: Any) -> Any:
    """Return the client's twin, which is made again when the credentials have been refreshed."""
    credentials = client._request_signer._credentials
    frozen = None if credentials is None else await credentials.get_frozen_credentials()
    known = vars(client).get("_amends_twin")
    if known is None or known[0] != frozen:
        known = client._amends_twin = frozen, await asyncio.to_thread(_create_twin, client, frozen)
    return known[1]


def _create_twin(client: Any, credentials: Any) -> Any:
    import botocore.config
    import botocore.session

    options = {name: getattr(client.meta.config, name) for name in _CONNECTION_OPTIONS}
    if credentials is None:
        options["signature_version"] = botocore.UNSIGNED
        keys = {}
    else:
        keys = {
            "aws_access_key_id": credentials.access_key,
            "aws_secret_access_key": credentials.secret_key,
            "aws_session_token": credentials.token,
            "aws_account_id": credentials.account_id,
        }
    return botocore.session.get_session().create_client(
        client.meta.service_model.service_name,
        region_name=client.meta.region_name,
        endpoint_url=client._ruleset_resolver._builtins.get("SDK::Endpoint"),  # None, unless it was configured
        verify=client._endpoint.http_session._verify,
        config=botocore.config.Config(**options, ignore_configured_endpoint_urls=True),
        **keys,
    )
