"""The guide's table of differences between the frameworks agrees with the shared suite."""

from tests.docs import framework_table


def test_the_table_of_differences_is_that_of_the_drivers():
    page = framework_table.PAGE.read_text("utf-8")
    assert page == framework_table.update(page), "regenerate the table: .venv/bin/python -m tests.docs.framework_table"
