"""One stage of a payment that needs an operator, on real servers: `python -m tests.frameworks.approval_process ...`."""

import json
import sys

from tests.frameworks import payments, travel

from amends.integrations import ApprovalPending, wait_for_approvals
from amends.integrations.tool_loop import protect

CALLS = [("book_flight", {"city": "Rome"}, "a"), ("pay", {"amount": 5}, "b"), ("pay", {"amount": 7}, "c")]

if __name__ == "__main__":
    stage, state = sys.argv[1], next(iter(sys.argv[2:]), None)
    tools = protect([travel.book_flight, payments.pay], contracts=[*travel.CONTRACTS, {"tools": payments.RULES}])
    task = tools.task(resume=state)
    if stage == "wait":
        print([request.state for request in wait_for_approvals(task.run.workflow_id, within=0)], flush=True)
        print([request.state for request in wait_for_approvals(task.run.workflow_id, within="3m")])
        sys.exit()
    try:
        with task:
            if stage == "decline":
                task.run.decline("c")
            task.finish(task.call_tools(CALLS, parallel=True))
    except ApprovalPending:
        pass
    print(json.dumps([task.state, {request.arguments["amount"]: request.id for request in task.run.approvals}]))
