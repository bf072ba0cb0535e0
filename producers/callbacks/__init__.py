"""The HTTP endpoint through which an external service reports the result of a call it accepted earlier.

Inside a tool or undo, `current_step().callback_url()` returns an address, `/callbacks/<token>`, to which the service
can POST the outcome of this attempt. `callback_token()` returns the token alone. `callback_url(base=...)` overrides the
base URL.

Set `AMENDS_CALLBACKS__TOKEN_SECRETS` (or `_FILE`) to a random string and `AMENDS_CALLBACKS__BASE_URL` to the endpoint's
address. Agents and compensators need both too, and read them only from the environment, not from a TOML file. The
endpoint also needs the services' webhook secrets, separated by commas, in `AMENDS_CALLBACKS__SIGNING_SECRETS`.

- The body is `{"outcome": "present", "output": ...}`. The outcome is `present` or `absent` for a call, and `undone` or
  `not_undone` (with a `reason`) for an undo. For other formats, pass `CallbackDoor(ledger, settings, read=...)` a
  function that maps the token and body to `Present`, `Undone` and so on.
- A signature may be at most five minutes old.
- The signature does not cover the URL. Have the service repeat the token in the body as `amends_token`, or treat
  callback URLs like passwords.
- Duplicate callbacks are harmless. One that contradicts a recorded success, such as a bounced refund, opens an
  incident, and nothing is re-sent.
- To report an outcome without a webhook, call `settle_callback(token, Undone())`.

For a service with its own signature scheme, pass `check_signature`, which must return `True`. It replaces the whole
check, including the age limit, and `SIGNING_SECRETS` is then not needed. If the service posts every event to one URL,
register `/callbacks` there and pass `find_token`. Events without a token are answered with 204 and ignored.
"""

from typing import TYPE_CHECKING

from amends.producers.callbacks.app import (
    BodyUnreadable,
    CallbackDoor,
    CallbackLedger,
    Reading,
    SignatureCheck,
    TokenFinder,
    read_own,
)
from amends.schemas._lazy_exports import install_lazy_exports

if TYPE_CHECKING:
    from amends.producers.callbacks.bootstrap import settle_callback

__all__ = ["BodyUnreadable", "CallbackDoor", "CallbackLedger", "from_environment", "read_own", "settle_callback"]

install_lazy_exports(__name__, {"amends.producers.callbacks.bootstrap": ("settle_callback",)})  # it loads librdkafka


def from_environment(
    read: Reading = read_own, *, check_signature: SignatureCheck | None = None, find_token: TokenFinder | None = None
) -> CallbackDoor:
    """Create the callback endpoint from the callback and Kafka settings in the environment.

    Args:
        read: Converts a service's webhook body to an answer. The default reads amends's own JSON format.
        check_signature: Replaces the Standard Webhooks check. See `CallbackDoor`.
        find_token: Returns the token in a body, for a service with one fixed webhook URL. See `CallbackDoor`.

    Raises:
        SettingsWrong: A setting is unknown, missing or invalid.
    """
    # Imported here so that importing this package does not load the Kafka client.
    from amends.producers.callbacks.bootstrap import endpoint_from_environment

    return endpoint_from_environment(read, check_signature=check_signature, find_token=find_token)
