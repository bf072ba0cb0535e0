"""Turns a model's request into text that two runs of one script must agree on.

The whole request is compared: instructions, earlier calls, their ids and their results. Each function below removes
only what also differs between two runs without amends, or what the framework never sends to a provider.
"""

import itertools
import re

_UUID = re.compile(r"[0-9a-f]{8}-?[0-9a-f]{4}-?[47][0-9a-f]{3}-?[0-9a-f]{4}-?[0-9a-f]{12}")


def normalise(framework, request):
    text = str(_BY_FRAMEWORK.get(framework, lambda same: same)(request))
    # Frameworks give random ids to messages, and to calls whose id is empty.
    return _UUID.sub("<random>", text)


def _pydantic_ai(request):
    """Keep the parts of each message, without their times. The other fields are for the application."""
    instructions, messages = request
    parts = [part for message in messages for part in message.parts]
    return instructions, [{**vars(part), "timestamp": None} for part in parts]


def _crewai(messages):
    """Hide the id that replaces an empty one, which is random or a memory address, and a stored result's name."""
    return re.sub(r"call_[0-9a-f]{10,}|tool-result-[\w-]{22}", "<random>", str(messages))


def _llama_index(messages):
    """Sort the results of one response, which LlamaIndex lists in the order in which the calls finish."""
    groups = itertools.groupby(messages, lambda message: message["role"] == "tool")
    return [sorted(map(str, group)) if is_result else list(group) for is_result, group in groups]


def _strands(request):
    """Hide the random id that replaces one that a response has repeated."""
    return re.sub(r"tooluse_[0-9a-f]{24}", "<random>", str(request))


_BY_FRAMEWORK = {"crewai": _crewai, "pydantic_ai": _pydantic_ai, "llama_index": _llama_index, "strands": _strands}
