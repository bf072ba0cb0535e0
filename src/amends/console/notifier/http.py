"""Posts one page to a sink, and classifies the response."""

from __future__ import annotations

import http.client
from datetime import UTC, datetime

from amends.common.clock import wall_ms
from amends.common.http_requests import NoResponseError, open_request
from amends.console.notifier.backoff import DeliveryResult, DeliveryVerdict, classify_http_status, response_reason
from amends.console.notifier.page import Page
from amends.console.notifier.sinks import Sink, sink_secrets
from amends.tools.definition.retry_after import header_delay_ms

ERROR_BYTES_MAX = 16_384


class PagePoster:
    """Posts pages to one sink, with a new connection for each. `request_ms` is the deadline for a response."""

    def __init__(self, sink: Sink, request_ms: int) -> None:
        self._sink = sink
        self._request_s = request_ms / 1000

    def __call__(self, page: Page) -> DeliveryResult:
        """Post a page and return the result. Sink and network errors are returned, never raised."""
        request = self._sink.request(page, wall_ms())
        headers = {"Content-Type": "application/json", **request.headers}
        try:
            with open_request(request.url, request.body, headers, timeout_s=self._request_s) as response:
                asked = response.headers.get_all("Retry-After", [])
                retry_after_ms = header_delay_ms(asked, response.headers["Date"], datetime.now(UTC))
                return classify_http_status(response.status, retry_after_ms, self._reason(response))
        except NoResponseError as error:  # the cause's message may name the host of the secret URL
            return DeliveryResult(DeliveryVerdict.FAILED, type(error.cause).__name__)

    def _reason(self, response: http.client.HTTPResponse) -> str:
        if response.status < 400:
            return ""
        try:
            return response_reason(response.read(ERROR_BYTES_MAX), sink_secrets(self._sink))
        except (OSError, http.client.HTTPException):  # the status decides even if the body does not arrive
            return ""
