"""Run `amends processor` with a grace period of a few seconds. Its settings do not allow less than five minutes.

python -m bench.short_grace GRACE_MS [OPTIONS]
"""

from __future__ import annotations

import sys
from unittest.mock import patch

from amends.kafka.settings import KafkaSettings
from amends.processors import command
from amends.processors.service import run
from amends.processors.settings import ProcessorSettings


def main(grace_ms: int) -> None:
    def run_with_grace(kafka: KafkaSettings, settings: ProcessorSettings, **options: bool) -> None:
        run.run(kafka, settings.model_copy(update={"grace_ms": grace_ms}), **options)

    with patch.object(run, "CLOCK_JUMP_MS", 0), patch.object(command, "run", run_with_grace):
        command.app()


if __name__ == "__main__":
    main(int(sys.argv.pop(1)))
