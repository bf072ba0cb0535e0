from travel_tools import SCHEMAS, book_car, book_flight

from amends.integrations.tool_loop import protect

tools = protect([book_flight, book_car], contracts=["travel_tools"])


def answer(client, model, messages):
    with tools.task() as task:
        for _ in range(10):
            choice = client.chat.completions.create(model=model, messages=messages, tools=SCHEMAS).choices[0]
            messages.append(choice.message)
            if choice.finish_reason in ("length", "content_filter"):
                break
            if not choice.message.tool_calls:
                return task.finish(choice.message.content)
            calls = [(call.function.name, call.function.arguments, call.id) for call in choice.message.tool_calls]
            for result in task.call_tools(calls):
                messages.append({"role": "tool", "tool_call_id": result.id, "content": result.text})
    return None  # Reached only with on_rollback="return".
