"""The interface through which integrations join a workflow and take part in its calls."""

import asyncio

import pytest

from amends.producers import ProducerSettings, recorder, workflow
from amends.producers.extension import find_handle, handle_of, unbind, unwrap_result
from amends.producers.extension.model import CallInterceptor
from amends.producers.testing import memory_runtime
from amends.testing import Sandbox
from amends.tools import OutsideWorkflow, Rejected, irreversible
from amends.tools.calling.blocks import Binding


@irreversible("extension.send")
def send(text: str) -> str:
    return text


@irreversible("extension.send_async")
async def send_async(text: str) -> str:
    return text


class Observer:
    """Logs its hooks, and changes the tool's result to upper case."""

    def __init__(self, bound, log):
        self.bound, self.log = bound, log

    def prepare(self, call):
        self.log.append("prepare")
        return call

    def on_event(self, event):
        self.log.append(event.status.name)

    def invoke(self, key):
        self.log.append("invoke")
        return self.bound.invoke(key).upper()

    async def invoke_async(self, key):
        self.log.append("invoke")
        return (await self.bound.invoke(key)).upper()

    def rejected(self, error):
        self.log.append("rejected")

    def finish(self, result, *, has_run):
        self.log.append("finish" if has_run else "finish from the record")
        return unwrap_result(result)


class Interceptor(CallInterceptor):
    def __init__(self):
        self.log, self.flows = [], []

    def observe(self, bound):
        return Observer(bound, self.log)

    def flow(self, call, proceed):
        self.flows.append(call.contract.tool_name)
        return proceed(call)


def intercepting(entered, interceptor):
    return Binding(handle_of(entered).runner(interceptor))


@pytest.mark.parametrize("call", [send, lambda text: asyncio.run(send_async(text))], ids=["sync", "async"])
def test_an_observer_sees_a_call_in_order_and_its_result_is_the_one_that_a_resumed_workflow_gets(call):
    first, second = Interceptor(), Interceptor()
    with Sandbox():
        with workflow("w") as wf, intercepting(wf, first):
            assert call("hello") == "HELLO"
            wf.leave_open("1h")
        with workflow("w", on_existing="resume") as wf, intercepting(wf, second):
            assert handle_of(wf).is_resumed
            assert call("hello") == "HELLO"
    assert first.log == ["prepare", "STARTED", "invoke", "SUCCEEDED", "finish"]
    assert second.log == ["prepare", "finish from the record"]


def test_an_observer_learns_of_a_rejection_and_does_not_invoke_the_tool():
    interceptor = Interceptor()
    wf = workflow("w", preflight=lambda *_: "not today")
    with memory_runtime(), wf, intercepting(wf, interceptor), pytest.raises(Rejected, match="not today"):
        send("hello")
    assert interceptor.log == ["prepare", "rejected"]


@pytest.mark.parametrize("mode", ["enforce", "observe"])
def test_an_interceptor_builds_the_flows_of_tools_and_of_recorder_steps(mode):
    interceptor = Interceptor()
    with memory_runtime(ProducerSettings(mode=mode)), workflow("w") as wf, intercepting(wf, interceptor):
        assert send("hello") == ("HELLO" if mode == "enforce" else "hello")
        with recorder.step("extension.step") as step:
            step.succeed()
    assert interceptor.flows == ["extension.send", "extension.step"]


def test_after_unbind_only_code_that_binds_the_runner_is_in_the_workflow():
    with memory_runtime(), workflow("w") as wf:
        runner = unbind(wf)
        with pytest.raises(OutsideWorkflow):
            send("outside")
        assert not handle_of(wf).has_started_call()
        with Binding(runner):
            send("inside")
        assert handle_of(wf).has_started_call()
        assert find_handle(runner).identity is handle_of(wf).identity


def test_there_is_no_handle_in_off_mode():
    with memory_runtime(ProducerSettings(mode="off")), workflow("w") as wf:
        assert handle_of(wf) is None
        assert find_handle(unbind(wf)) is None
