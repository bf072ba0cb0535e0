"""Send a handler's requests to the region, endpoint and account of the call that it is about.

An undo goes to the call's region. It is sent only if the compensator's own endpoint and account are those of the call;
otherwise an incident names the difference. For an emulator or another provider, give the compensator the agent's
endpoint, spelled the same, in `AWS_ENDPOINT_URL`.

A capture in the agent uses the application's own client. Every other handler uses its process's AWS configuration, and
takes only the region from the ledger, so a ledger record cannot direct credentials to another host.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import os
import re
from collections.abc import Iterator, Mapping
from typing import Any

from amends.integrations._extras import needs_extra
from amends.integrations._interception import ReadRefused
from amends.integrations.outgoing.boto.locations import current_sender, find_account, find_endpoint
from amends.integrations.outgoing.boto.outcomes import had_no_effect, read_error_code
from amends.tools.runner import stop_if_dry

# boto3's DynamoDB resources convert between Python values and attribute values with these hooks.
_RESOURCE_HOOKS = (
    ("before-parameter-build.dynamodb", "dynamodb-condition-expression"),
    ("before-parameter-build.dynamodb", "dynamodb-attr-value-input"),
    ("after-call.dynamodb", "dynamodb-attr-value-output"),
)
_UNAVAILABLE = ("AccessDeniedException", "UnauthorizedOperation", "UnknownOperationException", "InvalidAction")
_STALE_CREDENTIALS = re.compile(
    r"ExpiredToken|RequestExpired|AuthFailure|UnrecognizedClient|Invalid(Token|ClientTokenId|AccessKeyId)"
)
"""The errors that the call would get too. `AccessDenied` is not one, because the call needs other permissions."""


class RefusedError(Exception):
    """A request had no effect. `code` is AWS's error code, if there is one."""

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code


class Api:
    """One AWS service at the location of a call.

    Args:
        service: botocore's name of the service.
        location: The call's `input.aws`.

    Raises:
        RefusedError: This process is configured for another endpoint or account, where "not found" would prove nothing.
    """

    def __init__(self, service: str, location: Mapping[str, Any]) -> None:
        sender = current_sender.get()
        if sender is not None and sender.client.meta.service_model.service_name == service:
            self._client = _without_resource_hooks(sender.client) if service == "dynamodb" else sender.client
        else:
            self._client = create_own_client(service, location["region"])
            _check_location(self._client, location)
        # A bucket's name is unique across accounts, so S3 needs no account.
        if service != "s3" and location["endpoint"] is None and location["account"] is None:
            raise RefusedError(
                "the AWS account of the call is unknown, so an undo could look in the wrong one. Let the agent reach "
                "STS, or give its credentials an account id, as with AWS_ACCOUNT_ID"
            )

    def __call__(self, method: str, **parameters: Any) -> dict[str, Any]:
        """Send a request and return its response. Raises RefusedError if it certainly had no effect."""
        with self._classifying(method):
            response: dict[str, Any] = getattr(self._client, method)(**parameters)
        return response

    def find(self, method: str, *missing: str, **parameters: Any) -> dict[str, Any] | None:
        """Send a request, and return None if it fails with one of the error codes `missing`."""
        try:
            return self(method, **parameters)
        except RefusedError as error:
            if error.code not in missing:
                raise
            return None

    def read_if_allowed(self, method: str, *missing: str, **parameters: Any) -> dict[str, Any]:
        """Like `find`, but return {} for nothing, also if IAM denies the read or an emulator lacks it."""
        return self.find(method, *missing, *_UNAVAILABLE, **parameters) or {}

    def pages(self, method: str, *missing: str, **parameters: Any) -> Iterator[dict[str, Any]]:
        """Yield each page of a listing, which is empty if it fails with one of the error codes `missing`."""
        try:
            with self._classifying(method):
                yield from self._client.get_paginator(method).paginate(**parameters)
        except RefusedError as error:
            if error.code not in missing:
                raise

    @contextlib.contextmanager
    def _classifying(self, method: str) -> Iterator[None]:
        if not method.startswith(("describe_", "get_", "head_", "list_", "query", "scan")):
            stop_if_dry()
        try:
            yield
        except Exception as error:
            answer = getattr(error, "response", None)
            answer = answer if isinstance(answer, Mapping) else None
            operation = self._client.meta.method_to_api_mapping[method]
            code = "" if answer is None else read_error_code(answer)
            if _STALE_CREDENTIALS.match(code) and current_sender.get() is not None:
                raise ReadRefused(code, error) from None
            if method.startswith("head_") or had_no_effect(operation, answer, error):  # a HEAD has no error code
                raise RefusedError(str(error), code) from error
            raise


def create_own_client(service: str, region: str | None) -> Any:
    """Return a client with this process's AWS configuration. It is reused until that changes or the process forks."""
    settings = tuple(sorted(item for item in os.environ.items() if item[0].startswith("AWS_")))
    return _create_client(service, region, settings, os.getpid())


@functools.lru_cache(maxsize=64)
def _create_client(service: str, region: str | None, _settings: object, _process: int) -> Any:
    with needs_extra("aws"):
        import botocore.config
        import botocore.session

    # The compensator retries. A hidden retry would make a refusal prove nothing about the first try.
    config = botocore.config.Config(connect_timeout=5, read_timeout=15, retries={"total_max_attempts": 1})
    return botocore.session.get_session().create_client(service, region_name=region, config=config)


def _check_location(client: Any, location: Mapping[str, Any]) -> None:
    if (endpoint := find_endpoint(client)) != location["endpoint"]:
        raise RefusedError(
            f"the call went to {location['endpoint'] or 'AWS'}, but this process uses {endpoint or 'AWS'}, so nothing "
            "was sent. Give the compensator the agent's endpoint in AWS_ENDPOINT_URL"
        )
    if location["account"] is not None and (account := find_account(client)) != location["account"]:
        own = f"belong to account {account}" if account else "are missing or could not be identified"
        raise RefusedError(
            f"the call was made in account {location['account']}, but the AWS credentials of this process {own}, so "
            "nothing was sent. Give the compensator credentials for that account"
        )


def _without_resource_hooks(client: Any) -> Any:
    """Return a view of a client that takes and returns attribute values, even if it belongs to a resource."""
    plain = object.__new__(type(client))
    vars(plain).update(vars(client))
    plain.meta = copy.copy(client.meta)
    plain.meta.events = copy.copy(client.meta.events)
    for event, unique_id in _RESOURCE_HOOKS:
        plain.meta.events.unregister(event, unique_id=unique_id)
    return plain
