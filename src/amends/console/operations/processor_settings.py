"""Reads the two processor settings that the read model depends on."""

from __future__ import annotations

import os

from pydantic import ConfigDict, Field, ValidationError

from amends.common.config.loader import FILE_VARIABLE, from_dev_server, from_environment, from_file
from amends.common.config.section import Section
from amends.common.errors import SettingsWrong
from amends.console.views.replay import DEFAULT_CONFIG
from amends.kafka.settings import KafkaSettings

PROCESSOR_GROUP = "amends-processor"


class SharedProcessorSettings(Section):
    """A part of the `processor` section. The processor validates the rest."""

    model_config = ConfigDict(extra="ignore")

    application_id: str = Field(default=PROCESSOR_GROUP, min_length=1)
    grace_ms: int = Field(default=DEFAULT_CONFIG.grace_ms, ge=0)


def load_processor_settings(kafka: KafkaSettings | None = None) -> SharedProcessorSettings:
    """Load them from the environment, the settings file and the `amends up` of `kafka`. Raises SettingsWrong."""
    model = SharedProcessorSettings
    file = os.environ.get(FILE_VARIABLE, "").strip()
    try:
        return model.model_validate(
            from_dev_server("processor", kafka, os.environ)
            | from_file(file, "processor", model)
            | from_environment(model, "processor", os.environ)
        )
    except ValidationError as error:
        problem = error.errors()[0]
        raise SettingsWrong(f"AMENDS_PROCESSOR__{str(problem['loc'][0]).upper()}: {problem['msg']}") from None
