"""The generated reference pages match the code."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from docs.generators import everyday
from docs.generators.__main__ import COMMAND, check
from docs.generators.markdown import documented_attributes, from_docstring, table
from tests.compatibility.modules import ROOT


def test_the_reference_pages_are_up_to_date() -> None:
    # The pages must not depend on the terminal or on the settings of whoever generates them.
    environment = {**os.environ, "COLUMNS": "40", "AMENDS_KAFKA__PARTITIONS": "3", "AMENDS_UNKNOWN": "1"}
    command = [sys.executable, "-m", "docs.generators", "--check"]
    result = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr


def test_stale_and_missing_pages_are_reported_with_the_command_to_run(tmp_path: Path) -> None:
    (tmp_path / "api.md").write_text("current")
    (tmp_path / "cli.md").write_text("old")
    assert check({"api.md": "current"}, tmp_path) is None
    message = check(dict.fromkeys(["api.md", "cli.md", "metrics.md"], "current"), tmp_path)
    assert message == f"Out of date: cli.md, metrics.md. Run `{COMMAND}`."


def test_a_listed_name_that_does_not_exist_fails_the_generator() -> None:
    with pytest.raises(KeyError, match="gone"):
        everyday.overview(["To", "Run"], {"Start": ("up", "gone")}, ["up"], str)


def test_everyday_names_come_first_and_none_is_lost() -> None:
    assert everyday.first(["up", "of another page", "check"], ["acls", "check", "up"]) == ["up", "check", "acls"]


def test_a_docstring_becomes_markdown() -> None:
    docstring = """Charge <amount>
    to `<customer>`.

        charge("c", 1)

    - first
      item
    - second

    Args:
        amount, currency: What to
            charge: a total.

    Returns:
        The
        receipt.
    """
    assert from_docstring(docstring) == [
        "Charge \\<amount> to `<customer>`.",
        '```text\ncharge("c", 1)\n```',
        "- first item\n- second",
        "**Args:**",
        "- `amount`, `currency`: What to charge: a total.",
        "**Returns:**",
        "- The receipt.",
    ]


def test_emphasis_is_kept_and_other_asterisks_are_escaped() -> None:
    assert from_docstring("A *skip* is **lost**: *args, write_*.") == [r"A *skip* is **lost**: \*args, write_\*."]


def test_a_table_in_a_docstring_keeps_its_rows() -> None:
    assert from_docstring("Limits.\n\n| Name |\n|---|\n| <a> |") == ["Limits.", "| Name |\n|---|\n| \\<a> |"]


def test_one_attribute_entry_can_describe_several_fields() -> None:
    docstring = "Settings.\n\nAttributes:\n    user, password: The login."
    assert documented_attributes(docstring) == {"user": "The login.", "password": "The login."}


def test_a_table_escapes_pipes_and_drops_empty_columns() -> None:
    assert table(["Type", "Notes"], [["`a | b`", ""]]) == "| Type |\n| --- |\n| `a \\| b` |"
