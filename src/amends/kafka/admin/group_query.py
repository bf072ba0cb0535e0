"""Send requests to a consumer group's coordinator, each from its own subprocess.

If the connection breaks during such a request, librdkafka 2.16's admin client uses freed memory and aborts the process
(librdkafka#4605). Checking the connection first cannot prevent that. With a subprocess, the crash is only a request
that got no response.
"""

from __future__ import annotations

import json
import logging
import os
import subprocess
import sys
from pathlib import Path
from typing import Any, Literal

from confluent_kafka import KafkaError, KafkaException

from amends.kafka.client.options import common_options
from amends.kafka.client.token_callback import token_callback
from amends.kafka.errors import ReadTimedOut
from amends.kafka.settings import KafkaSettings

logger = logging.getLogger(__name__)

START_S = 10.0
"""The time allowed for the subprocess to start, in addition to the request's deadline."""
SCRIPT = Path(__file__).with_name("group_query_script.py")

GroupRequest = Literal["members", "rights", "delete"]


def ask_coordinator(settings: KafkaSettings, question: GroupRequest, group: str, deadline_s: float) -> dict[str, Any]:
    """Run one request in a subprocess and return the result of `group_query_script.answer`.

    Raises:
        KafkaException: The admin client reported an error.
        TimeoutError: There was no response, for any reason, including a crash of the subprocess.
    """
    options = {name: value for name, value in common_options(settings).items() if not callable(value)}
    if callback := token_callback(settings.options):
        try:
            options["oauth_cb"] = callback()  # the token itself, so that the subprocess imports no user code
        except ReadTimedOut as error:
            logger.warning("cannot query group %s: %s", group, error)
            raise TimeoutError from None
    try:
        done = subprocess.run(
            [sys.executable, "-P", str(SCRIPT)],
            input=json.dumps([options, question, group, deadline_s]).encode(),  # keeps secrets off the command line
            capture_output=True,
            timeout=deadline_s + START_S,
            env={**os.environ, "PYTHONPATH": os.pathsep.join(path or os.getcwd() for path in sys.path)},
            check=True,
        )
    except subprocess.TimeoutExpired:
        raise TimeoutError from None
    except (subprocess.CalledProcessError, OSError) as error:
        logger.warning("the subprocess that queries group %s failed: %s", group, error)
        raise TimeoutError from None
    response = json.loads(done.stdout.splitlines()[-1])
    if "code" in response:
        raise KafkaException(KafkaError(response["code"], response["words"], retriable=response["retriable"]))
    if "answer" not in response:
        raise TimeoutError
    answer: dict[str, Any] = response["answer"]
    return answer
