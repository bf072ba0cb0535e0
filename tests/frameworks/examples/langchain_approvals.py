from langgraph.types import Command

from amends.integrations import wait_for_approvals


def pay_invoice(agent, config):
    result = agent.invoke({"messages": "Pay the invoice."}, config)
    while agent.last_run.approvals:  # Each has an `id`, a `tool` and its `arguments`.
        wait_for_approvals(agent.last_run.workflow_id)  # Any process can do this.
        result = agent.invoke(Command(resume="approve"), config)
    return result
