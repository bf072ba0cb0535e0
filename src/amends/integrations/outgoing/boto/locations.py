"""Find out where a client's calls go: the region, the endpoint and the account.

amends takes the account from the credentials, as set by `AWS_ACCOUNT_ID`, or asks STS once per access key. If neither
works, calls to DynamoDB and EC2 on AWS are rejected. S3 needs no account, because bucket names are unique across them.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any
from urllib.parse import urlsplit

from amends.tools.calling.exemption import exempt

logger = logging.getLogger(__name__)


class Finding(Enum):
    """Which call made the effect that a successful response reports."""

    OWN = auto()
    EXISTED = auto()
    UNCLEAR = auto()
    UNDONE = auto()  # an earlier call with the same token, whose effect is no longer there


@dataclass(slots=True)
class Sender:
    """The call that the application is making.

    Attributes:
        token: The idempotency token that the application gave its client, or "".
        review: Examines a successful response. A capture can set it.
        change: All that the call will do, from `name_change`. A capture can set it.
    """

    client: Any
    token: str
    tool_name: str = ""
    review: Callable[[Mapping[str, Any]], Finding] | None = None
    change: str = ""


current_sender: ContextVar[Sender | None] = ContextVar("amends_aws_sender", default=None)
"""Set in the agent during a call, for its capture and the pre-flight gate."""

_AWS_DOMAINS = (".amazonaws.com", ".amazonaws.com.cn", ".api.aws")
_ACCOUNTS_MAX = 256
_ASK_AGAIN_AFTER_S = 30
_accounts: dict[tuple[str, str | None], tuple[str | None, float]] = {}


@contextmanager
def sending_with(sender: Sender | None) -> Iterator[None]:
    """Make `sender` the current one."""
    outer = current_sender.set(sender)
    try:
        yield
    finally:
        current_sender.reset(outer)


def find_endpoint(client: Any) -> str | None:
    """Return the client's endpoint without any credentials in it, or None if it is one of AWS's own."""
    url = urlsplit(client.meta.endpoint_url)
    if (url.hostname or "").endswith(_AWS_DOMAINS):
        return None
    return f"{url.scheme}://{url.netloc.rpartition('@')[2].lower()}{url.path.rstrip('/')}"


def find_account(client: Any) -> str | None:
    """Return the account of the client's credentials, or None if it is unknown. Asks STS once per access key."""
    credentials = client._request_signer._credentials
    if credentials is None:
        return None
    frozen = credentials.get_frozen_credentials()
    endpoint = find_endpoint(client)
    if account := getattr(frozen, "account_id", None):
        return str(account)
    known = _accounts.get((frozen.access_key, endpoint))
    if known is None or (known[0] is None and time.monotonic() - known[1] > _ASK_AGAIN_AFTER_S):
        if len(_accounts) >= _ACCOUNTS_MAX:
            _accounts.clear()
        known = _accounts[frozen.access_key, endpoint] = _ask_sts(client, frozen, endpoint), time.monotonic()
    return known[0]


def _ask_sts(client: Any, credentials: Any, endpoint: str | None) -> str | None:
    import botocore.config
    import botocore.session

    try:
        sts = botocore.session.get_session().create_client(
            "sts",
            region_name=client.meta.region_name,
            endpoint_url=endpoint,  # credentials for another provider or an emulator must not go to AWS
            aws_access_key_id=credentials.access_key,
            aws_secret_access_key=credentials.secret_key,
            aws_session_token=credentials.token,
            verify=client._endpoint.http_session._verify,
            config=botocore.config.Config(
                connect_timeout=2, read_timeout=5, retries={"total_max_attempts": 2}, proxies=client.meta.config.proxies
            ),
        )
        try:
            with exempt():
                return str(sts.get_caller_identity()["Account"])
        finally:
            sts.close()
    except Exception as error:  # contracts that need the account reject the call
        logger.info("STS did not name the account of an AWS client: %s", type(error).__name__)
        return None
