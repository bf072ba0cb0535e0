from travel_tools import SCHEMAS, book_car, book_flight

import amends

tools = amends.chat([book_flight, book_car], contracts=["travel_tools"])


def answer(client, model, messages, chat_id, message_id):
    with tools.turn(chat_id, message_id) as task:
        history = [*messages, {"role": "system", "content": task.note}] if task.note else [*messages]
        for _ in range(10):
            choice = client.chat.completions.create(model=model, messages=history, tools=SCHEMAS).choices[0]
            history.append(choice.message)
            if choice.finish_reason == "content_filter":
                task.run.reject("the answer was filtered")
            if choice.finish_reason in ("length", "content_filter"):
                break
            if not choice.message.tool_calls:
                task.finish(choice.message.content)
                break
            calls = [(call.function.name, call.function.arguments, call.id) for call in choice.message.tool_calls]
            for result in task.call_tools(calls):
                history.append({"role": "tool", "tool_call_id": result.id, "content": result.text})
    messages[:] = history  # Only now, so that a retry does not see results that were undone.
    return choice.message.content, task.turn.notice
