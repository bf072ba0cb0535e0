from uuid import uuid4

from hotel import book_hotel
from langchain.agents import create_agent
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessage
from langchain_core.outputs import ChatGeneration, ChatResult

import amends

OUTAGES = ["Oslo"]


class ScriptedModel(BaseChatModel):
    _llm_type = "scripted"

    def bind_tools(self, tools, **options):
        return self

    def _generate(self, messages, *args, **options):
        said = [each for each in messages if "amends_note" not in each.additional_kwargs]
        city = [each.text for each in said if each.type == "human"][-1]
        if said[-1].type != "tool":
            reply = AIMessage("", tool_calls=[{"name": "book_hotel", "args": {"city": city}, "id": str(uuid4())}])
        elif city in OUTAGES:
            OUTAGES.remove(city)
            raise ConnectionError("provider down")
        else:
            reply = AIMessage("Booked!")
        return ChatResult(generations=[ChatGeneration(message=reply)])


graph = create_agent(ScriptedModel(), [book_hotel])
graph = amends.chat(graph)
