"""The errors in settings."""

# ruff: noqa: N818


class SettingsWrong(ValueError):
    """A setting is unknown, is invalid, or would break a guarantee. The message names it and says what to change."""

    __module__ = "amends.kafka.errors"  # the ledger records exception types by this path


class SettingsMisfit(ValueError):
    """A validation error that is not about a single field: conflicting settings, or an invalid client option.

    Attributes:
        about: The settings or options concerned. The loader adds where they were set; the message does not.
        near: The field that the user probably meant, or "".
    """

    __module__ = "amends.kafka.errors"  # the ledger records exception types by this path

    def __init__(self, message: str, *about: str, near: str = "") -> None:
        super().__init__(message)
        self.about = about
        self.near = near
