"""For each framework, a tool that pauses the run from its own code in a way that the driver can resume."""

from typing import Any


def interrupting(framework, before, after):
    """Return the tool `book_taxi`, which calls `before`, pauses unless it was resumed, and returns `after()`."""
    tool = globals()[f"_{framework}"](before, after)
    tool.__doc__ = "Book a taxi."
    return tool


def _langchain(before, after):
    from langgraph.types import interrupt

    def book_taxi(company: str) -> dict:
        before()
        interrupt({"action_requests": ["Keep it?"]})
        return after()

    return book_taxi


def _pydantic_ai(before, after):
    from pydantic_ai import ApprovalRequired, RunContext

    def book_taxi(ctx: RunContext[Any], company: str) -> dict:
        before()
        if not ctx.tool_call_approved:
            raise ApprovalRequired
        return after()

    return book_taxi


def _strands(before, after):
    from strands import ToolContext

    def book_taxi(company: str, tool_context: ToolContext) -> dict:
        before()
        tool_context.interrupt("keep")
        return after()

    return book_taxi


def _google_adk(before, after):
    from google.adk.tools import ToolContext

    def book_taxi(company: str, tool_context: ToolContext) -> dict:
        before()
        if tool_context.tool_confirmation is None:
            tool_context.request_confirmation(hint="Keep it?")
            tool_context.actions.skip_summarization = True
            return {"waiting": True}
        return after()

    return book_taxi


def _llama_index(before, after):
    from llama_index.core.workflow import Context, HumanResponseEvent, InputRequiredEvent

    async def book_taxi(ctx: Context, company: str) -> dict:
        before()
        await ctx.wait_for_event(HumanResponseEvent, waiter_id="keep", waiter_event=InputRequiredEvent())
        return after()

    return book_taxi


def _agent_framework(before, after):
    from agent_framework import Content, FunctionInvocationContext
    from agent_framework.exceptions import UserInputRequiredException

    def book_taxi(company: str, context: FunctionInvocationContext) -> dict:
        before()
        if "approval_response" not in context.metadata:
            call = Content.from_function_call(context.metadata["call_id"], "book_taxi", arguments={"company": company})
            call.id = context.metadata["function_call_occurrence_id"]
            raise UserInputRequiredException([Content.from_function_approval_request(call.id, call)])
        return after()

    return book_taxi
