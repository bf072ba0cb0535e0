from amends.integrations import ApprovalPending, wait_for_approvals


def start(tools, calls):
    try:
        with tools.task(thread="chat-7") as task:
            task.finish(task.call_tools(calls))
    except ApprovalPending:
        return task.state  # Store it with the calls. `task.run.approvals` lists the requests.


def resume(tools, calls, state):  # in any process
    task = tools.task(resume=state)
    wait_for_approvals(task.run.workflow_id)
    with task:
        task.finish(task.call_tools(calls))
