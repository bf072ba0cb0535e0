"""A Restate service that follows plans. Its arguments are its port and the admin URL of Restate."""

import asyncio
import sys
from datetime import timedelta

import hypercorn.asyncio
import restate
from restate.serde import JsonSerde
from tests.engines.orders import harness, warehouse

from amends.integrations.restate import protect

SOON = timedelta(milliseconds=200)
SECOND = timedelta(seconds=1)
RETRIES = restate.InvocationRetryPolicy(initial_interval=SOON, max_interval=SECOND, max_attempts=1_000)
orders = restate.Service("Orders", inactivity_timeout=SECOND, invocation_retry_policy=RETRIES)
checkout = restate.Workflow("Checkout", invocation_retry_policy=RETRIES)


class CrashingSerde(JsonSerde):
    def serialize(self, obj):
        warehouse.crash_before_the_engine_stores(obj)
        return super().serialize(obj)


async def act(ctx, order, action):
    if isinstance(action, list):
        if action[0] == "detached":
            ctx.service_send(follow, {"order": order, "plan": action[1:]})
        elif action[0] in ("shared", "public"):
            handler = follow_privately if action[0] == "shared" else follow
            await ctx.service_call(handler, {"order": order, "plan": action[1:]}, idempotency_key=order)
        elif action[0] == "keyed":
            await ctx.workflow_call(run, order, {"order": order, "plan": action[1:]})
        else:
            await ctx.service_call(follow, {"order": order, "plan": action})
        return
    verb, _, item = action.partition(":")
    if verb == "reserve":
        await ctx.run_typed("reserve", warehouse.reserve, restate.RunOptions(serde=CrashingSerde()), order, item)
    elif verb == "async":
        await ctx.run_typed("reserve async", warehouse.reserve_async, order=order, item=item)
    elif verb in ("hold", "pack"):
        await ctx.run(verb, getattr(warehouse, verb), args=(order, item))
    elif verb == "try":
        try:
            await ctx.run_typed("reserve", warehouse.reserve, restate.RunOptions(max_attempts=1), order, item)
        except restate.TerminalError:
            return
    elif verb == "wait":
        awakeable, message = ctx.awakeable()
        warehouse.mark(order, awakeable)
        warehouse.mark(order, "waiting")
        await message
    elif verb == "sleep":
        await ctx.sleep(timedelta(seconds=harness.SLEEP_S))
    elif verb == "attach":
        await ctx.attach_invocation(item)
    elif verb == "time":
        await ctx.time()
    elif verb == "bug":
        raise RuntimeError("Restate retries this")
    elif verb == "fail" or warehouse.mark(order, verb):
        raise restate.TerminalError("out of stock")


@orders.handler()
async def follow(ctx: restate.Context, request: dict) -> None:
    for action in request["plan"]:
        await act(ctx, request["order"], action)


@orders.handler(ingress_private=True)
async def follow_privately(ctx: restate.Context, request: dict) -> None:
    await follow(ctx, request)


@checkout.main()
async def run(ctx: restate.WorkflowContext, request: dict) -> None:
    await follow(ctx, request)


watcher = protect([orders, checkout], name="shop", admin_url=sys.argv[2], **harness.OPTIONS)


# Registered after `protect`, which must cover it too.
@orders.handler(
    invocation_retry_policy=restate.InvocationRetryPolicy(initial_interval=SOON, max_attempts=2, on_max_attempts="kill")
)
async def impatient(ctx: restate.Context, request: dict) -> None:
    await follow(ctx, request)


config = hypercorn.Config()
config.bind = [f"127.0.0.1:{sys.argv[1]}"]
with watcher:
    asyncio.run(hypercorn.asyncio.serve(restate.app([orders, checkout]), config))
