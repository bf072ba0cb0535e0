from travel_tools import SCHEMAS, book_car, book_flight

import amends

tools = amends.protect([book_flight, book_car], contracts=["travel_tools"])


async def answer(client, model, messages):
    async with tools.task() as task:
        history = [*messages]
        for _ in range(10):
            async with client.messages.stream(model=model, messages=history, tools=SCHEMAS, max_tokens=4096) as stream:
                async for text in stream.text_stream:
                    yield text
                message = await stream.get_final_message()
            history.append({"role": "assistant", "content": message.content})
            if message.stop_reason == "end_turn":
                task.finish(message)
            if message.stop_reason != "tool_use":
                break
            calls = [(block.name, block.input, block.id) for block in message.content if block.type == "tool_use"]
            results = [
                {"type": "tool_result", "tool_use_id": result.id, "content": result.text, "is_error": result.is_error}
                for result in await task.call_tools_async(calls, parallel=True)
            ]
            history.append({"role": "user", "content": results})
    messages[:] = history  # Only now, so that a retry does not see results that were undone.
