"""The base class of settings models. It accepts the ordinary spellings of values."""

from __future__ import annotations

import re
from datetime import timedelta
from typing import Any, Literal, get_origin

from pydantic import BaseModel, ConfigDict, ValidationInfo, field_validator

from amends.schemas.inputs.durations import parse_duration

_NUMBER = re.compile(r"\s*[-+]?[\d_]+(\.\d*)?\s*")


class Section(BaseModel):
    """Settings in which a name that ends in `_ms` also takes a duration such as "30s", and a choice takes any case."""

    model_config = ConfigDict(extra="forbid", frozen=True, hide_input_in_errors=True)

    @field_validator("*", mode="before")
    @classmethod
    def _accept_spellings(cls, value: Any, info: ValidationInfo) -> Any:
        name = info.field_name or ""
        annotation = cls.model_fields[name].annotation
        if isinstance(value, bool) and annotation in (int, int | None):
            raise ValueError("must be a number, not true or false")
        if name.endswith("_ms"):
            return milliseconds(value)
        return value.strip().lower() if isinstance(value, str) and get_origin(annotation) is Literal else value


def milliseconds(value: Any) -> Any:
    """Convert a duration to whole milliseconds, and return a plain number as it is. Raises ValueError."""
    if isinstance(value, timedelta) or (isinstance(value, str) and not _NUMBER.fullmatch(value)):
        return round(parse_duration(value))
    return value
