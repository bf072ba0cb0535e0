import acme

from amends.integrations.agents import Adapter, Answer, Protection, ToolCall, Verdict


class AcmeAdapter(Adapter):
    name = "Acme"

    def judge_error(self, error):
        return Verdict.INVALID if isinstance(error, acme.BadArguments) else Verdict.ERROR


def protect(agent, **options):
    protection = Protection(AcmeAdapter(), {tool.name: tool.function for tool in agent.tools}, options)

    def around_tool(request, call_tool):
        call = ToolCall(request.name, request.arguments, request.id, turn=request.response_id)
        reply = protection.current().call(call, call_tool)
        return reply.text if isinstance(reply, Answer) else reply

    def around_run(invoke):
        with protection.run() as run:
            result = run.finish(invoke())
            for call in result.tool_calls:
                run.saw(call.id, call.name)  # The run fails if a call has bypassed the hook.
            if result.reached_limit:
                run.give_up("the agent reached its step limit")
            return result

    agent.add_hooks(around_tool, around_run)
    agent.protection = protection
    return agent
