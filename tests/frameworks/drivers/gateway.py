"""A tool loop that uses amends only through the gateway, by the five rules of docs/guide/other-languages.md.

Its requests are JSON and pass through the gateway's ASGI application, which runs in a thread of its own. The tools run
on the client's side. Each run gets a new gateway, as it might behind a load balancer.

Only `contracts.protect` is replaced, because JSON cannot carry the suite's contracts, which have Python handlers, or
its `on_end`, through which tests watch a run. `gateway_gaps.py` lists the tests of features that a client lacks.
"""

import asyncio
import contextvars
import functools
import inspect
import json
import threading
import time
import uuid
from collections import Counter
from concurrent.futures import CancelledError
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import ClassVar

from pydantic import validate_call
from pydantic_core import to_jsonable_python
from tests.frameworks import travel
from tests.frameworks.driver import Blueprint, Driver, Reply

from amends.gateway import contracts
from amends.gateway.app import App
from amends.gateway.service import Gateway
from amends.gateway.settings import GatewaySettings
from amends.integrations import EarlierTaskOpen, RolledBack
from amends.integrations.agents import Protection
from amends.integrations.agents.conversation.messages import join_turn
from amends.integrations.agents.conversation.notices import Notice, NoticeItem, write_notice
from amends.tools import AlreadyRunning, AmendsError, LedgerUnavailable, LedgerUncertain, Rejected, contract
from amends.tools.overrides.request_spec import require_mapping

TOKEN = "token-of-the-shared-suite"
REFUSALS = (travel.SoldOut,)  # A client has no `refused_by`. It reports a refusal itself.
ERRORS = {
    "already_running": AlreadyRunning,
    "earlier_task_open": EarlierTaskOpen,
    "ledger_unavailable": LedgerUnavailable,
    "ledger_uncertain": LedgerUncertain,
    "rejected": Rejected,
    "rolled_back": RolledBack,
    "unavailable": LedgerUnavailable,
}

# The gateway's side

_python_options = {}  # by run id
_protect_from_json = contracts.protect


def _protect(request):
    if (python := _python_options.get(request.run_id)) is None:
        return _protect_from_json(request)
    options = require_mapping("options", request.options, contracts.OPTIONS)
    return Protection(contracts.ClientAdapter(), dict.fromkeys(request.tools), options | python)


contracts.protect = _protect


@functools.cache
def _gateway_loop():
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, name="gateway", daemon=True).start()
    return loop


def _in_gateway(coroutine):
    """Run a coroutine in the gateway's thread, with none of the client's context variables."""
    return contextvars.Context().run(asyncio.run_coroutine_threadsafe, coroutine, _gateway_loop()).result()


class Replica:
    def __init__(self):
        self._gateway = Gateway(GatewaySettings(token=TOKEN))
        self._app = App(self._gateway)

    def post(self, path, body):
        """Return the status and the body of the reply."""
        headers, sent = [(b"authorization", f"Bearer {TOKEN}".encode())], []

        content = json.dumps(body, ensure_ascii=False).encode(errors="replace")  # UTF-8 has no lone surrogates

        async def receive():
            return {"type": "http.request", "body": content}

        async def send(message):
            sent.append(message)

        scope = {"type": "http", "method": "POST", "path": f"/v1/{path}", "headers": headers}
        _in_gateway(self._app(scope, receive, send))
        return sent[0]["status"], json.loads(sent[1]["body"])

    def close(self):
        _in_gateway(self._gateway.close())


# The client


def build_error(problem):
    """Return the exception that Python raises where the gateway sends this problem."""
    kind = ERRORS.get(problem.get("error"), AmendsError)
    error = kind.__new__(kind)
    Exception.__init__(error, problem["message"])
    vars(error).update(retry_safe=problem.get("retry_safe", False), what_to_do="", problem=problem)
    return error


class Task:
    """The client's side of one run. Its methods block."""

    def __init__(self, declaration, python_options):
        self.replica, self._declaration, self._run_id = Replica(), declaration, uuid.uuid4().hex
        self.opened, self.stopped, self._has_ended = {"lease_ms": 10_000}, None, threading.Event()
        self._heard_at_s, self._abortable = time.monotonic(), []
        _python_options[self._run_id] = python_options

    def open(self, **start):
        self.opened = self._ask("open", self._declaration | start)

    def _ask(self, path, body, *, is_takeover=False):
        """Return the reply to a request, by rules 3 and 4, with the time at which it was last sent."""
        give_up_at_s = time.monotonic() + self.opened["lease_ms"] / 1000
        while True:
            sent_at_s = time.monotonic()
            status, reply = self.replica.post(path, {"run_id": self._run_id, **body})
            assert status != 500, "the gateway has failed"
            if status == 200:
                self._heard_at_s = time.monotonic()
                return reply | {"sent_at_s": sent_at_s}
            is_transient = status >= 500 or (is_takeover and reply["error"] == "already_running")
            if status == 410 and not self._has_ended.is_set():
                self._ask("open", self._declaration | {"resume": self.opened["state"]}, is_takeover=True)
            elif reply["error"] == "pending" or (is_transient and sent_at_s < give_up_at_s):
                time.sleep(0.05)
            else:
                raise build_error(reply)

    def send_heartbeats(self):
        """Follow rule 2 until the task has ended."""
        while not self._has_ended.wait(self.opened["lease_ms"] / 3000):
            try:
                if self._ask("heartbeat", {})["stop"]:
                    self.abort(AmendsError("The task is being rolled back, or was taken over."))
            except AmendsError as error:
                self.abort(error)

    def abort(self, cause):
        self.stopped = self.stopped or cause
        for future in list(self._abortable):
            future.cancel()

    def wait_for(self, coroutine, loop):
        """Run an `async` tool in the agent's loop, so that `abort` can cancel it."""
        self._abortable.append(future := asyncio.run_coroutine_threadsafe(coroutine, loop))
        if self.stopped:
            future.cancel()
        return future.result()

    def report_invalid(self, call):
        self._ask("call", call | {"invalid": True})

    def call(self, call, execute):
        """Make a call by rule 1, and return what the model is shown. `execute` takes the idempotency key."""
        if call["tool"] in self.opened["unrecorded"]:
            return show(attempt(execute, ""))
        outcome = None
        while True:
            try:
                reply = self._ask("call", call | {"outcome": outcome})
                if reply["do"] == "stop":
                    raise build_error(reply)
            except AmendsError as error:
                self.abort(error)
                return outcome and show(outcome)  # A paused chat keeps this call, so its model needs the result.
            if reply["do"] == "throw" and reply.get("message"):
                return f"Error: {reply['message']}"
            if "output" in reply:
                return f"{reply['message']} {show({'output': reply['output']})}".lstrip()
            if reply["do"] != "run":
                return show(outcome)
            if self.stopped:
                outcome = {"status": "refused", "message": "the task was stopped"}
            elif (time.monotonic() - reply["sent_at_s"]) * 1000 >= reply["start_within_ms"]:
                outcome = {"status": "not_started"}
            else:
                outcome = attempt(execute, reply["key"])
            outcome["ticket"] = reply["ticket"]

    def end(self, how):
        """End the task and return the gateway's verdict."""
        request = {"how": "failed", "reason": describe(self.stopped)} if self.stopped else {"how": how}
        try:
            return self._ask("end", request)
        except AmendsError as error:
            return error.problem.get("ended") or {"outcome": "unconfirmed", "message": str(error)}
        finally:
            self.close()

    def close(self):
        self._has_ended.set()
        self.replica.close()
        del _python_options[self._run_id]


class PlainTask:
    """What the loop does without amends."""

    opened, stopped = {"state": None, "note": ""}, None

    def call(self, call, execute):
        return show(attempt(execute, ""))

    def wait_for(self, coroutine, loop):
        return asyncio.run_coroutine_threadsafe(coroutine, loop).result()

    def end(self, how):
        return {"outcome": "succeeded"}

    def _do_nothing(self, *_, **__):
        pass

    open = send_heartbeats = report_invalid = abort = _do_nothing


def attempt(execute, key):
    """Run a tool, and return its outcome."""
    try:
        value = execute(key)
    except (Exception, CancelledError) as error:
        return {"status": "refused" if isinstance(error, REFUSALS) else "threw", "message": describe(error)}
    try:
        return {"status": "returned", "output": to_jsonable_python(value, fallback=str, inf_nan_mode="null")}
    except ValueError:
        return {"status": "returned", "output": ascii(value)}


def describe(error):
    return f"{type(error).__name__}: {error}"


def show(outcome):
    return json.dumps(outcome["output"]) if "output" in outcome else f"Error: {outcome.get('message')}"


# The agent


@dataclass
class Conversation:
    """What the application stores for a thread."""

    messages: list = field(default_factory=list)
    state: str | None = None
    responses: int = 0


class RemoteNotice(Notice):
    """Gives `answering` the notice that the gateway has sent."""

    items = ()

    def take(self, reply):
        self.items = [NoticeItem(**each) for each in reply.get("notice_items", ())]
        assert reply.get("notice", "") == write_notice(self.items)

    def list_items(self):
        return self.items


def undecorate(function):
    """Return a tool's name in the ledger, its plain function, and a contract in place of its decorator, if any."""
    if (tool := getattr(function, "tool", None)) is None:
        return function.__name__, function, None
    approval_ms = tool.contract.approval_ms
    options = {"approval": approval_ms and f"{approval_ms}ms", "key_argument": tool.shape.key_name}
    declared = contract(tool.name, effect=tool.effect, **{name: value for name, value in options.items() if value})
    if undo := tool.contract.undo:
        declared.undo(arguments=dict(undo.arguments), lane=undo.lane)(tool.undo.shape.function)
    return tool.name, function.__wrapped__, declared


class Agent:
    def __init__(self, blueprint: Blueprint):
        self.blueprint, self.options = blueprint, None
        self._tools = {function.__name__: undecorate(function) for function in blueprint.tools}

    def _build_task(self):
        if self.options is None:
            return PlainTask()
        options = dict(self.options)
        declared = [each for _, _, each in self._tools.values() if each is not None]
        python = {"contracts": [*options.pop("contracts"), *declared], "on_end": options.pop("on_end", None)}
        for option in options.keys() & {"requires", "optional"}:
            options[option] = [self._tools[name][0] for name in options[option]]
        options.pop("on_rollback", None)  # The client decides what it makes of a rollback.
        options.pop("alternatives", None)  # A client has none, but two tests of retries name some that must not run.
        tools = dict.fromkeys(name for name, _, _ in self._tools.values())
        return Task({"tools": tools, "options": options}, python)

    async def events(self, prompt, thread, approved=None):
        """Yield None for each step, and then the reply. `approved` holds the calls with which a pause is resumed."""
        chat, task = self.blueprint.storage.setdefault(thread, Conversation()), self._build_task()
        notice = RemoteNotice()
        message = join_turn(notice) or None
        start = {"previous": chat.state, "message": message} if approved is None else {"resume": chat.state}
        try:
            await asyncio.to_thread(task.open, thread=thread, **start)
        except BaseException as error:
            notice.take(getattr(error, "problem", {}))
            task.close()
            raise
        threading.Thread(target=task.send_heartbeats, daemon=True).start()
        chat.state, turn, how = task.opened["state"], approved or [], "finished"
        chat.messages += [task.opened["note"], prompt]
        try:
            while True:
                chat.messages += await self._make_calls(task, turn, str(chat.responses))
                if task.stopped:
                    break
                yield None
                if isinstance(turn := self.blueprint.script.respond(chat.messages), str):
                    break
                chat.messages.append(turn)
                chat.responses += 1
                if any(call.tool in self.blueprint.needs_approval for call in turn):
                    how = "paused"
                    break
                yield None
        except BaseException as error:
            task.abort(error)
            raise
        finally:
            ended = await asyncio.to_thread(task.end, how)
            chat.state = ended.get("state", chat.state)
            notice.take(ended)
        yield self._conclude(task, ended, turn)

    def _conclude(self, task, ended, turn):
        """Follow rule 5."""
        if ended["outcome"] == "paused":
            return Reply(pause=turn)
        if type(task.stopped) in ERRORS.values():
            raise task.stopped
        if ended["outcome"] == "unconfirmed":
            raise AmendsError(ended["message"])
        if ended["outcome"] == "rolled_back" and self.options.get("on_rollback") != "return":
            raise RolledBack(ended["message"], workflow_id=task.opened["workflow_id"])
        return Reply(turn)

    async def _make_calls(self, task, calls, turn):
        loop, uses = asyncio.get_running_loop(), Counter()

        def make(call, id):
            if call.tool not in self._tools:
                task.report_invalid({"id": id, "turn": turn, "tool": call.tool})
                return call.id, "Error: there is no such tool."
            name, function, _ = self._tools[call.tool]
            request, signature = {"id": id, "turn": turn, "tool": name}, inspect.signature(function)

            def execute(key):
                arguments = json.loads(json.dumps(call.arguments)) | (
                    {"key": key} if "key" in signature.parameters else {}
                )
                value = validate_call(function)(**arguments)
                return task.wait_for(value, loop) if inspect.iscoroutine(value) else value

            try:
                signature.bind(**call.arguments)
            except TypeError as error:
                task.report_invalid(request)
                return call.id, f"Error: {error}"
            return call.id, task.call(request | {"input": call.arguments}, execute)

        def name(call):  # Some providers repeat an id within a response, or give none.
            uses[call.id] += 1
            return call.id if call.id and uses[call.id] == 1 else f"{call.id}~{uses[call.id]}"

        return await asyncio.gather(*(asyncio.to_thread(make, call, name(call)) for call in calls))


class GatewayDriver(Driver):
    lacks: ClassVar = {
        "handoffs": "the client itself decides which model it asks",
        "hooks": "the client asks before each call itself",
        "interrupts": "a client pauses between calls",
        "plain_cancellation": "a client that is stopped ends its task as failed",
        "sub_agents": "a task inside a tool is independent of the outer one",
    }

    def build(self, blueprint):
        return Agent(blueprint)

    def protect(self, agent, **options):
        agent.options = options
        return agent

    async def run(self, agent, prompt, thread):
        return [event async for event in agent.events(prompt, thread)][-1]

    def run_sync(self, agent, prompt, thread):
        return asyncio.run(self.run(agent, prompt, thread))

    async def stream(self, agent, prompt, thread):
        async with aclosing(agent.events(prompt, thread)) as events:
            async for event in events:
                yield event and event.text

    async def resume(self, agent, pause, thread, *, approve):
        answer = "The user approved." if approve else "The user rejected this call."
        return [event async for event in agent.events(answer, thread, pause if approve else [])][-1]

    def bypass_hook(self, agent, monkeypatch):
        raise NotImplementedError


DRIVER = GatewayDriver()
