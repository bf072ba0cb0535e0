"""The gateway's benchmark: its ratios, and that both sides do the same work."""

from bench.gateway import agent, command
from bench.tools import LANE

from amends.gateway.contracts import _build_entry


def test_a_ratio_compares_figures_of_the_same_round():
    costs_ms = [(1, 2, 1), (4, 12, 2), (2, 8, 4)]
    figures = command.summarize([dict(zip(("in process", "gateway", "client"), ms, strict=True)) for ms in costs_ms])
    assert figures["ratio"] == {"gateway": 3, "client": 1}
    assert "ratio 3 (target 2.5, MISSED), range 2.00 to 4.00" in command.text(figures)


def test_the_side_in_process_has_the_contract_that_the_gateway_builds():
    declared = {"effect": "compensable", "undo": {"arguments": {"id": "output.id"}, "lane": LANE}}
    assert _build_entry("step", declared, "app") == agent.CONTRACT
