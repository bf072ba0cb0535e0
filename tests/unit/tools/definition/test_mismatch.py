"""The error for arguments that do not fit a decorated tool."""

import pytest

from amends.tools import read_only


def test_arguments_that_do_not_fit_raise_the_error_of_the_undecorated_function():
    def book(city, *, nights=1):
        raise AssertionError("it must not run")

    class Hotel:
        def book(self, city):
            raise AssertionError("it must not run")

    for function, own in ((book, ()), (Hotel.book, (Hotel(),))):
        declared = read_only(f"mismatch.{len(own)}")(function)
        for arguments, keywords in (((), {}), (("Rome", 2), {}), (("Rome",), {"town": "Oslo"})):
            with pytest.raises(TypeError) as plain:
                function(*own, *arguments, **keywords)
            with pytest.raises(TypeError) as decorated:
                declared(*own, *arguments, **keywords)
            assert str(decorated.value) == str(plain.value)
