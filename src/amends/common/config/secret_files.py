"""Recognise secret settings, and read secrets from files, as Docker and Kubernetes provide them."""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Mapping
from typing import Any

from pydantic import BaseModel

from amends.common.errors import SettingsWrong
from amends.schemas.inputs.text_files import UnreadableFileError, read_secret

log = logging.getLogger(__name__)

ENDING = "_file"

_SECRET = re.compile(
    r"pass(word|phrase)|secret|[._]pem$|token(?![._]endpoint)|credential|jaas|assertion[._]private|oauthbearer[._]config",
    re.IGNORECASE,
)


def is_secret(name: str) -> bool:
    """Return whether an option or setting of that name must never be shown."""
    return bool(_SECRET.search(name))


def is_secret_file_setting(model: type[BaseModel], name: str) -> bool:
    """Return whether a setting holds the path of a secret file, such as `sasl_password_file`."""
    field_name = name.replace(".", "_")
    if not field_name.endswith(ENDING) or field_name in model.model_fields:
        return False
    base = field_name.removesuffix(ENDING)
    field = model.model_fields.get(base)
    return is_secret(base) or (field is not None and "Secret" in str(field.annotation))


def read_secret_files(
    model: type[BaseModel],
    given: Mapping[str, Any],
    value_of: Callable[[str, str], Any],
    display_name: Callable[[str], str],
) -> dict[str, Any]:
    """Return `given` with each `*_file` setting replaced by the secret in that file, without trailing newlines.

    Args:
        value_of: Converts a setting's name and text to the value that the model expects.
        display_name: Returns a setting's name as the user wrote it, for error messages.

    Raises:
        SettingsWrong: A file is unreadable, empty or too large, or a secret is given both directly and as a file. The
            message shows no secrets.
    """
    read: dict[str, Any] = {}
    plain: dict[str, Any] = {}
    for name, value in given.items():
        if is_secret_file_setting(model, name):
            read[name.replace(".", "_").removesuffix(ENDING)] = (name, value)
        else:
            plain[name] = value
    for base, (name, path) in read.items():
        if any(known.replace(".", "_") == base and value != "" for known, value in plain.items()):
            raise SettingsWrong(
                f"{display_name(base)} is given twice, directly and through {display_name(name)}; remove one"
            )
        plain[base] = value_of(base, _read_secret(str(path), display_name(name)))
    return plain


def _read_secret(path: str, setting: str) -> str:
    try:
        secret = read_secret(path)
    except UnreadableFileError as error:
        raise SettingsWrong(f"{setting}: {error}") from None
    if secret != secret.strip():  # `echo secret > file` adds one on Windows
        log.warning("%s: the secret in %s begins or ends with a space, which counts as part of it", setting, path)
    return secret
