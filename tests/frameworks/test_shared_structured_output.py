"""`Ending.text` holds a structured output as JSON, on every framework."""

import asyncio
import json

from pydantic import BaseModel
from tests.frameworks.driver import Blueprint, Script
from tests.frameworks.travel import search
from tests.frameworks.trips import call

ANSWER = {"reply": "Which city?"}


class Answer(BaseModel):
    reply: str


async def answer_with_structure(framework, driver, **options):
    """Run an agent that gives its answer in the framework's usual way for an output type."""
    by_tool = {"langchain": "Answer", "pydantic_ai": "final_result", "strands": "Answer"}.get(framework)
    script = Script(call(by_tool, **ANSWER) if by_tool else json.dumps(ANSWER))
    agent = driver.build(Blueprint(script, []))
    match framework:
        case "langchain":
            from langchain.agents import create_agent
            from langchain.agents.structured_output import ToolStrategy
            from tests.frameworks.drivers.langchain import ScriptedModel

            agent = create_agent(ScriptedModel(script=script), [search], response_format=ToolStrategy(Answer))
            return await driver.protect(agent, **options).ainvoke({"messages": "Go."})
        case "pydantic_ai":
            return await driver.protect(agent, **options).run("Go.", output_type=Answer)
        case "strands":
            agent = driver.protect(agent.new_agent(None), **options)
            return await agent.invoke_async("Go.", structured_output_model=Answer)
        case "openai_agents":
            agent = agent.clone(output_type=Answer)
        case "crewai":
            agent.tasks[0].output_pydantic = Answer
        case "google_adk":
            agent.agent.output_schema = Answer
        case "agent_framework":
            agent.default_options["response_format"] = Answer
        case "llama_index":
            script.turns[:] = ["Tell me the city."]
            agent.structured_output_fn = lambda messages: ANSWER
    return await driver.run(driver.protect(agent, **options), "Go.", "trip-7")


def test_the_text_of_a_structured_output_is_its_json(framework, driver, backend):
    texts = []

    def succeeded(ending):
        texts.append(ending.text)
        return True

    asyncio.run(answer_with_structure(framework, driver, succeeded=succeeded))
    assert [json.loads(text) for text in texts] == [ANSWER]
