"""Links each run to its parent, as a search term of the child, so that lists can add up a workflow tree in SQL.

A parent announces a child's id, and the child then starts and names its parent. The link comes from the child's start,
because the announced id may belong to an unrelated workflow.
"""

# ruff: noqa: S608 - SQL is composed only of constants; values are always parameters

from __future__ import annotations

PARENT = "parent"
CHARACTERS_MAX = 300
"""A database limits the size of an index entry. The offset and the start of the id still identify the parent."""

_NAMES_PARENT = f"p.kind = '{PARENT}' AND p.value = substr(f.run || ' ' || f.workflow_id, 1, {CHARACTERS_MAX})"
IS_CHILD = f"EXISTS (SELECT 1 FROM terms p WHERE {_NAMES_PARENT} AND p.sort = r.sort)"
"""The condition that the run `r` is a child of the run `f`."""


def match_run(t: str, term: str) -> str:
    """Return the condition that a result of `format_parent_term` names the run `t`. It uses the index of the ids."""
    start = f"substr(ltrim({term}, '-0123456789'), 2)"
    end = f"{start} || CASE WHEN length({term}) < {CHARACTERS_MAX} THEN '' ELSE '\U0010ffff' END"
    own = f"substr({t}.run || ' ' || {t}.workflow_id, 1, {CHARACTERS_MAX})"
    return f"{t}.workflow_id BETWEEN {start} AND {end} AND {term} = {own}"


NEAREST_AGENT = f"""(
    WITH RECURSIVE above(agent, sort) AS (
        SELECT r.agent, r.sort UNION SELECT a.agent, a.sort FROM above
        CROSS JOIN terms p ON p.sort = above.sort AND +p.kind = '{PARENT}'
        CROSS JOIN runs a ON {match_run("a", "p.value")} WHERE above.agent = ''
    ) SELECT coalesce(max(agent), '') FROM above)"""
"""The agent of the run `r`, or else that of its nearest ancestor that has one, or else an empty text."""


def format_parent_term(workflow_id: str, run: int) -> str:
    return f"{run} {workflow_id}"[:CHARACTERS_MAX]


def select_steps_at_risk(runs: str) -> str:
    """Return a FROM clause for the steps `s` at risk in some runs and their descendants.

    Args:
        runs: A query for the `workflow_id` and the `run` of rows of the table `runs`.
    """
    return f"({select_trees(runs)}) AS members CROSS JOIN steps s USING (workflow_id, run) WHERE +s.at_risk"


def select_trees(runs: str) -> str:
    """Extend a query for the `workflow_id` and the `run` of some runs to their descendants."""
    children = f"CROSS JOIN terms p ON {_NAMES_PARENT} CROSS JOIN runs r ON r.sort = p.sort"
    descendants = f"SELECT r.workflow_id, r.run FROM tree f {children}"
    return f"WITH RECURSIVE tree(workflow_id, run) AS ({runs} UNION {descendants}) SELECT * FROM tree"
