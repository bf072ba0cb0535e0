"""Lets the collectors run real code without the caller's settings and without any network connection."""

from __future__ import annotations

import atexit
import gc
import os
import socket
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import NoReturn
from unittest import mock

import confluent_kafka
import confluent_kafka.admin


@contextmanager
def isolated() -> Iterator[None]:
    """Hide all `AMENDS_` variables, and fail if Python code opens a connection."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("AMENDS_")}
    with (
        mock.patch.dict(os.environ, environment, clear=True),
        mock.patch.object(socket.socket, "connect", _no_network),
        mock.patch.object(socket.socket, "connect_ex", _no_network),
        mock.patch.object(socket, "getaddrinfo", _no_network),
    ):
        yield


@contextmanager
def without_kafka_clients() -> Iterator[None]:
    """Fail if amends creates a Kafka client. librdkafka opens its own sockets, which `isolated` cannot see."""
    with ExitStack() as stack:
        for client in (confluent_kafka.Producer, confluent_kafka.Consumer, confluent_kafka.admin.AdminClient):
            for subclass in client.__subclasses__():
                if subclass.__module__.startswith("amends."):
                    stack.enter_context(mock.patch.object(subclass, "__init__", _no_network))
        yield


@contextmanager
def replaced(original: object, substitute: object) -> Iterator[None]:
    """Replace an object in every imported amends module, whatever name it has there."""
    modules = {id(module): module for path, module in sys.modules.copy().items() if path.startswith("amends.")}
    with ExitStack() as stack:
        for module in modules.values():
            for name, value in vars(module).copy().items():
                if value is original:
                    stack.enter_context(mock.patch.object(module, name, substitute))
        yield


def stop_collecting_garbage() -> None:
    """Speed up a short-lived process that mostly imports: it would scan the same modules again and again."""
    gc.disable()
    atexit.register(gc.freeze)  # the interpreter collects at its exit even so


def _no_network(*_: object, **__: object) -> NoReturn:
    raise AssertionError("collecting the public surface must not use the network: replace the call with a fake")
