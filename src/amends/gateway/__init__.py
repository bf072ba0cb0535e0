"""The HTTP gateway, through which agents in any language use amends.

It is one more adapter on the agent core, so every rule stays there. A client only asks before a call, runs the tool and
reports. The gateway holds each task's `Run` in a session, which is a cache of the ledger: after a gateway is lost, the
client opens its task on another one, which takes it over by the core's ownership rule.

A native library for each language would repeat every rule. A client's undos are HTTP handlers, because a worker that
polled for undos would need a second ownership protocol.

If a gateway dies during a task, the notice omits the repeats that it had skipped. A call that waits for an operator
cannot be withdrawn: the client resumes with the same call, or lets the pause expire. The AI SDK's `regenerate()` is
refused, unless the turn was undone or recorded no call. If a proxy before the undo route answers 503, the undo is
retried only if it has `verify` or an `idempotency`.
"""
