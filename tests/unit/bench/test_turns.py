"""The benchmark of chat turns: its figures and their targets."""

from bench.turns import command
from bench.turns.clients import Cost


def costs(cpu_ms, read, round_trips, connections=0):
    return [Cost(0, 10, cpu_ms, read, connections), Cost(50, 10 + 50 * round_trips, 99, 99, 99)]


def test_a_delayed_turn_counts_only_for_the_round_trips():
    row = command.summarize(costs(4, 1_000, 7))
    assert row == {"turns": 2, "duration_ms": 10, "cpu_ms": 4, "bytes": 1_000, "connections": 0, "round_trips": 7}


def test_an_occasional_connection_is_not_hidden():
    assert command.summarize([*costs(4, 1_000, 7) * 3, *costs(4, 1_000, 7, connections=1)])["connections"] == 0.25


def test_each_target_compares_the_right_rows():
    measured = {(size, kind): costs(4, 1_000, 6) for size in (0, 100) for kind in (command.TASK, command.GATEWAY)}
    measured |= {(0, command.TURN): costs(5, 2_000, 8.2), (100, command.TURN): costs(5.5, 6_000, 7)}
    measured[0, command.FIRST] = [Cost(0, 500, 100, 9_000, 3)]
    text = command.text(command.tabulate(measured))
    assert "beside 100 others / beside 0: CPU 1.1 (target 1.2) · bytes 3 (target 1.2, MISSED)" in text
    assert "1.38 (target 1.5)" in text
    assert "8 (target 8)" in text
