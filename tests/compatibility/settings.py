"""Describes the settings of every section, and asks the real loader which environment variables set them."""

from __future__ import annotations

import tempfile
import typing
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from pydantic import BaseModel, SecretStr, create_model
from pydantic.fields import FieldInfo

from amends.console.commands.config import sections
from amends.kafka.errors import SettingsWrong
from amends.kafka.settings import load_settings


@dataclass(frozen=True)
class Setting:
    """One setting. A field of a nested model has a name such as `connections.<name>.url`."""

    name: str
    variables: list[str]
    model: type[BaseModel]
    field: FieldInfo

    @property
    def default(self) -> object:
        value = self.field.get_default(call_default_factory=True)
        return value.get_secret_value() if isinstance(value, SecretStr) else value


def settings_by_section() -> dict[str, list[Setting]]:
    return {section: list(_settings(section, model)) for section, model in sorted(sections().items())}


def collect_settings() -> dict[str, Any]:
    return {
        section: {setting.name: _describe(setting) for setting in settings}
        for section, settings in settings_by_section().items()
    }


def _describe(setting: Setting) -> dict[str, Any]:
    found: dict[str, Any] = {"env": setting.variables}
    found |= {"required": True} if setting.field.is_required() else {"default": repr(setting.default)}
    if typing.get_origin(setting.field.annotation) is Literal:
        found["choices"] = list(typing.get_args(setting.field.annotation))
    return found


def _settings(section: str, model: type[BaseModel]) -> Iterator[Setting]:
    for name, field in model.model_fields.items():
        variable = f"AMENDS_{section}__{name}".upper()
        candidates = [variable, f"AMENDS_{name.upper()}"]
        if field.annotation not in (bool, Path | None):  # no secret, even with a name such as `tokens_file`
            candidates.append(f"{variable}_FILE")
        yield Setting(name, [each for each in candidates if _sets(each, section, name, field)], model, field)
        for nested in typing.get_args(field.annotation):
            if isinstance(nested, type) and issubclass(nested, BaseModel):
                for inner, inner_field in nested.model_fields.items():
                    yield Setting(
                        f"{name}.<name>.{inner}", [f"{variable}__<NAME>__{inner.upper()}"], nested, inner_field
                    )


def _sets(variable: str, section: str, name: str, field: FieldInfo) -> bool:
    """Return whether the loader fills the field from `variable`. A one-field model avoids the real validators."""
    definition: Any = {name: (SecretStr | None if "Secret" in str(field.annotation) else str | None, None)}
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory, "secret")
        file.write_text("value")
        try:
            loaded = load_settings(create_model("OneField", **definition), section, {variable: str(file)})
        except SettingsWrong:
            return False
    return getattr(loaded, name) is not None
