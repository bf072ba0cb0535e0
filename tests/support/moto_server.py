"""Runs moto's server on loopback, behind a wrapper that can lose or replace its responses."""

import contextlib
import inspect
import io
import logging
import os
import socket
import threading
from dataclasses import dataclass, field

from moto.moto_server.werkzeug_app import DomainDispatcherApplication, create_backend_app
from moto.s3.models import s3_backends
from tests.support.http_server import served
from werkzeug.serving import make_server
from werkzeug.wrappers import Request, Response

LOSE_RESPONSE, LOSE_REQUEST = "lose the response", "lose the request"


@dataclass
class Moto:
    """`faults` holds (text, action) pairs. Each applies once, to the next request whose description has the text.

    In place of the text, a function can say whether a description matches.

    An action is one of the constants, a response to send instead, or a function that returns one of these or None.
    """

    url: str = ""
    faults: list = field(default_factory=list)
    requests: list = field(default_factory=list)


def aws_environment(url):
    return {
        "AWS_ENDPOINT_URL": url,
        "AWS_ACCESS_KEY_ID": "testing",
        "AWS_SECRET_ACCESS_KEY": "not-a-real-secret-key",
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
    }


def _matches(text, described):
    return text(described) if callable(text) else text in described


@contextlib.contextmanager
def running_moto(middleware=lambda backend: backend):
    """Yield a running `Moto`. `middleware` wraps moto's WSGI application, behind the faults."""
    s3_backends.reset()  # All servers of a process share their buckets, so each begins and ends without any.
    moto, backend, lock = Moto(), middleware(DomainDispatcherApplication(create_backend_app)), threading.RLock()

    def application(environ, start_response):
        request = Request(environ)
        body = request.get_data()
        environ["wsgi.input"] = io.BytesIO(body)
        environ.pop("werkzeug.request", None)
        described = f"{request.method} {request.full_path} {request.headers.get('X-Amz-Target', '')} "
        described += body[:2000].decode("latin-1")
        with lock:
            moto.requests.append(described)
            at = next((at for at, (text, _) in enumerate(moto.faults) if _matches(text, described)), None)
            action = None if at is None else moto.faults.pop(at)[1]
        if inspect.isfunction(action):
            action = action()
        if isinstance(action, Response):
            return action(environ, start_response)
        if action is not None:
            if action == LOSE_RESPONSE:
                list(backend(environ, lambda *_: None))
            environ["werkzeug.socket"].shutdown(socket.SHUT_RDWR)
            raise ConnectionError
        return backend(environ, start_response)

    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    server = make_server("127.0.0.1", 0, application, threaded=True)
    moto.url = f"http://127.0.0.1:{server.server_port}"
    try:
        with served(server):
            yield moto
    finally:
        s3_backends.reset()


@contextlib.contextmanager
def moto_server():
    """Yield the URL of a server."""
    with running_moto() as moto:
        yield moto.url
