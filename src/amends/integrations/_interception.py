"""What protected agents need to know about `intercept`."""

from typing import Any

is_on = False


class NotRead(LookupError):  # noqa: N818 - named after the condition
    """The response to a read says nothing about its object. The message holds no secret."""


class ReadRefused(NotRead):
    """The read before a call has failed as the call itself would have, so the caller gets the client's own answer.

    A client that renews its token after a 401 depends on that. The call is not sent, and leaves no step.

    Attributes:
        answer: The response to return in place of the call's, or the exception to raise.
    """

    def __init__(self, reason: str, answer: Any) -> None:
        super().__init__(f"amends' read of the object failed with {reason}")
        self.answer = answer
