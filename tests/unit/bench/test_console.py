"""The console's benchmark, on a small database. Its timings are not judged here."""

import pytest
from bench import console


@pytest.mark.slow
def test_the_console_serves_every_measured_page_from_the_copied_rows(capsys):
    console.main(["--workflows", "2000", "--ingest", "1000", "--requests", "5"])
    printed = capsys.readouterr().out
    assert all(f"{kind}: p50" in printed for kind in ("list", "search", "detail", "incidents", "overview"))
