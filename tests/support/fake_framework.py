"""A tiny agent framework with a scripted model, and its adapter. It swallows every exception of a tool or hook."""

import inspect
import itertools
from dataclasses import dataclass, field

from amends.integrations.agents import Adapter, Answer, Protection, ToolCall, Verdict

_ids = itertools.count()


class InterruptError(Exception):
    pass


class InvalidArgumentsError(Exception):
    pass


@dataclass
class Message:
    content: object
    is_error: bool = False


@dataclass
class Ask:
    name: str
    arguments: dict = field(default_factory=dict)
    id: str = field(default_factory=lambda: f"call_{next(_ids)}")
    turn: str | None = None


class FakeAdapter(Adapter):
    name = "Fake"

    def judge_error(self, error):
        return {InterruptError: Verdict.CONTROL, InvalidArgumentsError: Verdict.INVALID}.get(type(error), Verdict.ERROR)

    def output(self, result):
        return result.content


class Agent:
    def __init__(self, *functions, **options):
        self.tools = {function.__name__: function for function in functions}
        self.protection = Protection(FakeAdapter(), self.tools, options)
        self.messages = []

    def invoke(self, *asks, **ids):
        with self.protection.run(**ids) as run:
            return run.finish(list(self._steps(run, asks)))

    def stream(self, *asks):
        run = self.protection.run()
        return run.stream(lambda: self._steps(run, asks), is_final=lambda item: item == "done")

    async def ainvoke(self, *asks, **ids):
        async with self.protection.run(**ids) as run:
            return run.finish([item async for item in self._steps_async(run, asks)])

    def astream(self, *asks):
        run = self.protection.run()
        return run.stream_async(lambda: self._steps_async(run, asks), is_final=lambda item: item == "done")

    def _steps(self, run, asks):
        for ask in asks:
            if callable(ask):
                ask()
                continue
            try:
                reply = self.protection.current().call(
                    _call(ask), lambda given, ask=ask: Message(self._run(ask, given))
                )
            except InterruptError:
                raise
            except Exception as error:
                reply = Message(str(error), is_error=True)
            yield self._tell(run, ask, reply)
        yield "done"

    async def _steps_async(self, run, asks):
        for ask in asks:
            if callable(ask):
                ask()
                continue

            async def invoke(given, ask=ask):
                value = self._run(ask, given)
                return Message(await value if inspect.isawaitable(value) else value)

            try:
                reply = await self.protection.current().call_async(_call(ask), invoke)
            except InterruptError:
                raise
            except Exception as error:
                reply = Message(str(error), is_error=True)
            yield self._tell(run, ask, reply)
        yield "done"

    def _run(self, ask, arguments):
        try:
            inspect.signature(self.tools[ask.name]).bind(**arguments)
        except TypeError as error:
            raise InvalidArgumentsError(str(error)) from None
        return self.tools[ask.name](**arguments)

    def _tell(self, run, ask, reply):
        run.saw(ask.id, ask.name)
        self.messages.append(Message(reply.text, reply.is_error) if isinstance(reply, Answer) else reply)
        return self.messages[-1]


def _call(ask):
    return ToolCall(ask.name, ask.arguments, ask.id, turn=ask.turn)
