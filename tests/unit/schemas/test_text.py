"""Text from outside stays text: in a real shell, on a terminal and in the application's own log handlers."""

from __future__ import annotations

import io
import logging
import shutil
import subprocess

import pytest

from amends.schemas.text import escape_line, format_ranges, shell_command

IDS = [
    *("order-1", "order 7; touch x", "$(touch x)", "`touch x`", 'it\'s "so"', "a\\", "*", "~", "#1", "a!b", "Zoë"),
    *("-x", "--kafka=x", "--", "a\ntouch x", "-a\n1", "a\x03'; touch x; '", "\x1b[2J%s\\", "a\u202eb", "a\n"),
]


@pytest.mark.slow
@pytest.mark.parametrize("shell", ["sh", "bash"])
@pytest.mark.parametrize("name", IDS)
def test_a_shell_passes_the_id_on_unchanged_and_runs_nothing_else(shell, name, tmp_path):
    if shutil.which(shell) is None:
        pytest.skip(f"needs {shell}")
    line = shell_command("printf '%s\\0'", name, "--json")
    output = subprocess.run([shell, "-c", line], cwd=tmp_path, capture_output=True, check=True).stdout.decode()
    assert line.isprintable()
    assert not list(tmp_path.iterdir())
    if shell == "bash" or not name.endswith("\n"):  # older POSIX shells lack $'...'
        assert output.split("\0")[:-1] == (["--json", "--", name] if name.startswith("-") else [name, "--json"])


def test_controls_are_spelt_out_and_ordinary_writing_is_kept():
    assert escape_line("a\n\r\x1b\x9b\u202e\u2066\u2028\ud800") == r"a\n\x0d\x1b\x9b\u202e\u2066\u2028\ud800"
    ordinary = "注文 שלום می\u200cخواهم 5\xa0€ [bold]"
    assert escape_line(ordinary) == ordinary


def logged(name, *arguments, **options):
    logger, handler = logging.getLogger(name), logging.StreamHandler(written := io.StringIO())
    logger.addHandler(handler)
    try:
        logger.error(*arguments, **options)
    finally:
        logger.removeHandler(handler)
    return written.getvalue()


def test_only_the_log_lines_of_amends_are_escaped():
    assert logged("amends.producers.x", "workflow %s", "a\nERROR b\x1b") == "workflow a\\nERROR b\\x1b\n"
    assert logged("shop", "workflow %s", "a\nb") == "workflow a\nb\n"
    assert logged("amends.x", "frames:\n%s", "a\nb\x1b") == "frames:\n  a\n  b\\x1b\n"


def test_a_logged_traceback_keeps_its_lines_but_its_message_adds_none():
    try:
        raise ValueError("no\nERROR forged\x1b[2J")
    except ValueError as error:
        lines = logged("amends.x", "failed", exc_info=error).splitlines()
    assert lines[1] == "Traceback (most recent call last):"
    assert lines[-1] == r"ValueError: no\nERROR forged\x1b[2J"


@pytest.mark.parametrize(
    ("numbers", "text"), [([], "(none)"), ([4], "4"), (range(64), "0-63"), ({7, 0, 2, 1, 9, 10}, "0-2, 7, 9-10")]
)
def test_consecutive_numbers_are_shown_as_ranges(numbers, text):
    assert format_ranges(numbers) == text
