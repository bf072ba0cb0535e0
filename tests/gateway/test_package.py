"""The TypeScript package's own tests, which run against a gateway with a sandbox behind it."""

import re

from tests.support import typescript


def test_the_packages_own_tests_pass(capfd):
    with typescript.installed():
        pass  # other tests must not wait for this one
    typescript.npm("test")
    assert re.search(r"\bpass [1-9]", capfd.readouterr().out)  # Node also exits with 0 if it finds no test
