"""The pre-flight gate: read-only checks that reject a workflow before its first effect. See docs/guide/preflight.md.

In observe mode, a failed check is only logged.
"""

from amends.integrations.gate.gate import Gate
from amends.integrations.gate.plan import Plan, PlannedCall
from amends.tools.errors import GateRejected

__all__ = ["Gate", "GateRejected", "Plan", "PlannedCall"]
