"""Rules that several adapters use to tell that a run has ended unfinished. No I/O."""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass, field

from amends.integrations.agents.base.ending import FILTERED, is_objection

# The finish reasons of OpenAI, Anthropic, Gemini, Bedrock, Mistral, Cohere and Ollama, in lower case.
_TRUNCATED = frozenset({"length", "model_length", "max_tokens", "max_output_tokens", "model_context_window_exceeded"})
_FILTERED = frozenset(
    {
        *("content_filter", "content_filtered", "guardrail_intervened", "refusal"),
        *("safety", "recitation", "language", "blocklist", "prohibited_content", "spii"),
        *("image_safety", "image_prohibited_content", "image_recitation"),
    }
)
_FAILED = frozenset(
    {
        *("error", "malformed_function_call", "unexpected_tool_call", "too_many_tool_calls"),
        *("malformed_model_output", "malformed_tool_use"),
    }
)


def explain_finish_reason(reason: object) -> str:
    """Return why a model's last response does not finish its task, or "" for a normal or unknown finish reason."""
    name = str(getattr(reason, "name", reason)).lower()
    if name in _TRUNCATED:
        return f"the model's response was cut off at a token limit ({name})"
    if name in _FILTERED:
        return f"{FILTERED} ({name})"
    return f"the model's response ended in an error ({name})" if name in _FAILED else ""


def explain_model_error(error: BaseException) -> str:
    """Return the reason for a model request that raised. It leaves out the message, which may quote a secret."""
    name = type(error).__name__
    return f"{FILTERED} ({name})" if is_objection(error) else f"a model request failed with {name}"


@dataclass
class Team:
    """The jobs that the agents of one workflow have left unfinished. A job that is done again is judged again.

    A delegated job reports to another agent's model, which can do without its answer. It counts only if it may have
    left side effects, because those would stay half done.
    """

    _reasons: dict[Hashable, tuple[str, bool]] = field(default_factory=dict)
    _with_effects: set[Hashable] = field(default_factory=set)

    def add_effect(self, job: Hashable) -> None:
        """Note that a job has called a tool that may have side effects."""
        self._with_effects.add(job)

    def report(self, job: Hashable, reason: str, *, is_delegated: bool = False) -> None:
        """Note why a job is unfinished so far. An empty reason withdraws an earlier one."""
        self._reasons[job] = reason, is_delegated

    def find_reason(self) -> str:
        """Return why the run is unfinished, or "" if it is not."""
        for job, (reason, is_delegated) in list(self._reasons.items()):
            if reason and (not is_delegated or job in self._with_effects):
                return reason
        return ""
