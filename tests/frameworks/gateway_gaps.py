"""The shared tests that the gateway's driver leaves out, by the feature that a client lacks.

Every Python framework has these features, so no test asks for them with `needs`. A pattern is searched for in
`FILE::TEST[CASE]`.
"""

import re

GAPS = {
    "`keep_open`": ["test_shared_open_tasks", "test_shared_stale_repeats"],
    "MCP clients": ["test_shared_mcp"],
    "`amends check`": ["test_shared_check"],
    "`amends init`": ["test_shared_starter"],
    "pre-flight checks": ["test_gate.py"],
    "`succeeded`": ["users_rule", "test_shared_structured_output", "only_an_objection"],
    "tools that a compensator can run again": ["test_shared_cut_off_calls"],
    "alternatives": ["an_alternative"],
    "before-images": ["undecorated_tool_is_restored"],
    "`workflow_id` and `policy`": ["repeated_workflow_id", "repeated_id", "users_own_ids", "its_policy"],
    "child workflows": ["test_shared.py.*sub_agent", "each_delegation", "with_separate_child"],
    # test_gateway.py runs the generated scripts that have no such tool.
    "wrappers of declared tools": ["wrapper", "check_out", "its_approved_call", "if_it_says_how_long", "differential"],
    "a pause for an operator without a wait": ["does_not_wait_before_it_pauses"],
    "a way to decline a call that waits for an operator": [
        "application_declines",
        "a_declined_",
        "approval_and_an_operators.*False",
    ],
    "`error_text` and `refusal_text`": ["error_text_runs.*Sorry", "declared_error_text"],
}


def find_gap(test_id):
    """Return the feature whose lack excuses a test, or None."""
    return next((gap for gap, patterns in GAPS.items() if re.search("|".join(patterns), test_id)), None)
