"""Where a tool's function is defined, which tells a framework's own tools from a user's."""

import functools
import json

from amends.integrations.agents.tools.framework_tools import find_origin


def test_a_wrapper_that_copies_a_functions_name_does_not_get_its_origin():
    wrapper = functools.wraps(json.dumps)(lambda value: json.dumps(value))
    assert find_origin(json.dumps) == "json:dumps"
    assert find_origin(wrapper).startswith(f"{__name__}:")


def test_a_callable_that_is_no_function_has_no_origin():
    assert find_origin(functools.update_wrapper(functools.partial(json.dumps), json.dumps)) == ""
