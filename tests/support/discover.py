"""Run `amends discover` in the test's process."""

from typer.testing import CliRunner

from amends.inspection.discover.command import app

KEY = "sk-not-a-real-key-123"
"""An LLM's key, which no output may contain."""


def run(*words, code=0):
    result = CliRunner().invoke(app, [str(word) for word in words], catch_exceptions=False)
    assert result.exit_code == code, result.output
    assert KEY not in result.output
    return result
