"""Runs a processor of either engine for a test."""

import subprocess
import sys
from contextlib import contextmanager

from tests.integration.running_components import environment
from tests.support.kafka_helpers import ROOT


@contextmanager
def processor(settings, engine, *options):
    command = [sys.executable, "-m", "bench.short_grace", "3000", *options]
    variables = {"AMENDS_PROCESSOR__APPLICATION_ID": settings.topic_prefix, "AMENDS_PROCESSOR__ENGINE": engine}
    with subprocess.Popen(command, cwd=ROOT, env=environment(settings) | variables) as process:
        try:
            yield
        finally:
            process.terminate()
