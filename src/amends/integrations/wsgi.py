"""WSGI middleware that runs each request as a child of its caller's workflow, for Flask and Django."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

from amends.integrations.propagation.receiving import Delivery, Service, choose_root_id
from amends.integrations.propagation.responses import (
    READ_METHODS,
    WORKFLOW_KEY,
    IncompleteResponse,
    Refusal,
    ResponseProgress,
    refuse_request,
    withdraw_success,
)
from amends.integrations.propagation.tickets import HEADER, InvalidTicketError
from amends.integrations.propagation.trace_context import TRACE_HEADERS, TraceContext
from amends.tools.errors import AmendsError

__all__ = ["WorkflowMiddleware"]

_WANTED = {name: "HTTP_" + name.upper().replace("-", "_") for name in (HEADER, *TRACE_HEADERS)}


class WorkflowMiddleware:
    """Runs each request that carries a signed workflow reference as a child of that workflow.

    A retry resumes the child, and a 4xx, a 5xx or an exception fails it. A successful response is completed only after
    the processor has confirmed the child's success. The handler finds the workflow in `environ["amends.workflow"]`.

    Args:
        app: The WSGI application.
        secrets: The secrets that trusted callers sign with. Defaults to `AMENDS_SERVICES__SECRETS`.
        root: Whether a request without a reference starts a workflow of its own. A function receives the WSGI
            environment, and returns a bool or the workflow's id. Requests with the same id are retries of each other.
        options: Keyword arguments for `workflow`, such as `agent` and `lease`.

    Raises:
        ContractError: No secret is set, and `root` is false.
    """

    def __init__(
        self,
        app: WSGIApplication,
        *,
        secrets: str | Sequence[str] | None = None,
        root: bool | Callable[[Any], str | bool | None] = False,
        **options: Any,
    ) -> None:
        self.app = app
        self._root = root
        self._service = Service(secrets, is_root=bool(root), options=options)

    def __call__(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        if WORKFLOW_KEY in environ:  # a mounted application may have the middleware too
            return self.app(environ, start_response)
        headers = {name: environ[key] for name, key in _WANTED.items() if key in environ}
        try:
            delivery = self._open(environ, headers)
        except (InvalidTicketError, AmendsError) as error:
            self._service.log_refusal(error)
            return _refuse(refuse_request(error), start_response)
        if delivery is None:
            with TraceContext.read(headers).continued():
                return self.app(environ, start_response)
        environ[WORKFLOW_KEY] = delivery.workflow
        response = _HeldResponse(delivery, start_response)
        response.begin(self.app, environ)
        return response

    def _open(self, environ: WSGIEnvironment, headers: dict[str, str]) -> Delivery | None:
        method = environ["REQUEST_METHOD"]
        if method in READ_METHODS:
            return None
        target = f"{environ.get('SCRIPT_NAME', '')}{environ.get('PATH_INFO', '')}?{environ.get('QUERY_STRING', '')}"
        root_id = None if HEADER in headers else choose_root_id(self._root, environ)
        delivery = self._service.receive_request(method, target, headers, root_id)
        if delivery is not None:
            delivery.open()
        return delivery


class _HeldResponse:
    """The application's response. It ends the workflow before it yields the chunk that completes the body."""

    def __init__(self, delivery: Delivery, start_response: StartResponse) -> None:
        self._delivery = delivery
        self._start_response = start_response
        self._result: Iterable[bytes] = ()
        self._chunks: Iterator[bytes] | None = None  # None once they are exhausted
        self._held: list[bytes] = []
        self._start: tuple[str, list[tuple[str, str]]] | None = None
        self._progress: ResponseProgress | None = None
        self._has_started = self._is_complete = False

    def begin(self, app: WSGIApplication, environ: WSGIEnvironment) -> None:
        """Run the application to the end of its response, or to the start of a stream, and pass the status on."""
        try:
            with self._delivery.active():
                self._result = app(environ, self._hold_start)
                self._chunks = iter(self._result)
            # Django sets no Content-Length, but says whether a response is a stream.
            is_whole = isinstance(self._result, list | tuple) or getattr(self._result, "streaming", None) is False
            while self._chunks is not None and (is_whole or self._progress is None or not self._progress.is_streamed):
                self._read()
            if self._start is None:
                raise RuntimeError("the WSGI application did not call start_response")
            self._pass_start(self._start)
        except BaseException as error:
            self._delivery.close(error)
            self.close()
            raise

    def __iter__(self) -> Iterator[bytes]:
        while self._held or self._chunks is not None:
            held, self._held = self._held, []
            yield from held
            if self._chunks is not None:
                self._read()
                self._end_if_complete()

    def close(self) -> None:
        try:
            if (close := getattr(self._result, "close", None)) is not None:
                with self._delivery.active():
                    close()
        finally:
            self._delivery.close(IncompleteResponse())  # no effect if the response was completed

    def _hold_start(self, status: str, headers: list[tuple[str, str]], exc_info: Any = None) -> Callable[[bytes], None]:
        if self._has_started and exc_info is not None:
            raise exc_info[1]
        length = next((value for name, value in headers if name.lower() == "content-length"), None)
        self._progress = ResponseProgress(int(status[:3]), length)
        self._start = (status, headers)
        self._held = []
        self._is_complete = False
        return self._hold

    def _hold(self, chunk: bytes) -> None:
        self._held.append(chunk)
        self._is_complete = self._progress is not None and self._progress.is_completed_by(len(chunk))

    def _read(self) -> None:
        assert self._chunks is not None
        try:
            with self._delivery.active():
                chunk = next(self._chunks, None)
        except BaseException as error:
            self._delivery.close(error)
            raise
        if chunk is None:
            self._chunks = None
            self._is_complete = True
        else:
            self._hold(chunk)

    def _end_if_complete(self) -> None:
        if self._progress is not None and (self._is_complete or self._progress.failure is not None):
            self._delivery.close(self._progress.failure)

    def _pass_start(self, start: tuple[str, list[tuple[str, str]]]) -> None:
        try:
            self._end_if_complete()
        except AmendsError as error:
            self._held = _refuse(withdraw_success(error), self._start_response)
            self._chunks = None
        else:
            self._start_response(start[0], [*start[1], *self._delivery.response_headers])
        self._has_started = True


def _refuse(refusal: Refusal, start_response: StartResponse) -> list[bytes]:
    start_response(f"{refusal.status.value} {refusal.status.phrase}", refusal.headers)
    return [refusal.body]
