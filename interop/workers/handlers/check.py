"""A task's data names its flow. With `DEPLOY=new`, each flow has the change that it is named after."""

import asyncio
import os
import sys
from contextlib import suppress

from danube_tasks import InvalidPayload, PermanentError, Retry, run, worker, workflow
from observed import QUEUE, gate, record

IS_NEW = os.environ.get("DEPLOY") == "new"
PARTS = os.environ.get("PARTS", "")
SUBSCRIPTION = os.environ.get("SUBSCRIPTION", "workers")


def effect(who: str = "") -> str:
    record("step")
    return who


def number() -> int:
    record("step")
    return 1


async def renamed(ctx):
    await ctx.step("charge_card" if IS_NEW else "charge", effect)


async def patched(ctx):
    if IS_NEW and await ctx.patched("invoice"):
        await ctx.step("invoice", effect)
    await ctx.step("charge", effect)


async def removed(ctx):
    if not IS_NEW:
        await ctx.step("notify", effect)


async def moved(ctx):
    if not IS_NEW:
        await ctx.step("charge", effect)
    await ctx.wait("paid")
    await ctx.step("charge_card", effect)


async def retried(ctx):
    await ctx.step("quote", effect)
    await ctx.wait("paid")
    await ctx.step("charge", effect)
    raise PermanentError("out of stock")


async def defers(ctx):
    await ctx.defer("refund", f"{PARTS}-new" if IS_NEW else PARTS)
    await ctx.defer("mail", f"{PARTS}-elsewhere")
    await ctx.defer("follow up", f"{PARTS}-new" if IS_NEW else QUEUE)


async def widened(ctx):
    await ctx.wait("amount", value_type=float if IS_NEW else int)


async def reordered(ctx):
    for who in "ba" if IS_NEW else "ab":
        await ctx.step("pay", effect, who)
    await ctx.sleep("nap", "1d")


async def sorted_midway(ctx):
    for who in "ab" if IS_NEW else "ba":
        await ctx.step("pay", effect, who)
        await ctx.wait("paid")


async def removed_before_join(ctx):
    child = await ctx.spawn("ask", PARTS, "never")
    await removed(ctx)
    await ctx.join(child)


async def removed_beside_sleep(ctx):
    await asyncio.gather(ctx.sleep("nap", "1d"), removed(ctx))


async def removed_beside_backoff(ctx):
    async def busy():
        record("step")
        raise Retry(delay="1d")

    async def after_the_try():
        while not any(entry.tag == "try" for entry in await ctx.client.steps(ctx.id)):
            await asyncio.sleep(0.05)

    others = [] if IS_NEW else [ctx.step("notify", after_the_try)]
    await asyncio.gather(ctx.step("ship", busy), *others)


async def retyped(ctx):
    with suppress(InvalidPayload):
        await ctx.step("quote", number if IS_NEW else effect)


async def retyped_child(ctx):
    await ctx.join(await ctx.spawn_many("ask", PARTS, ["text", "never"]), result_type=int if IS_NEW else str)


async def long(ctx):
    for _ in range(6):
        await ctx.step("page", lambda: "x" * 900_000)
    await renamed(ctx)


async def raises(ctx):
    await ctx.step("charge", effect)
    if IS_NEW:
        raise TypeError("no such field")


async def requests(ctx):
    if IS_NEW:
        await ctx.request(PARTS)
    await ctx.step("charge", effect)


async def sends(ctx):
    await ctx.wait("start")
    await ctx.progress("checked", checkpoint=1)
    await ctx.emit("checked")
    await ctx.submit(PARTS)
    await ctx.spawn("ask", PARTS)
    await ctx.defer("undo", PARTS)
    await ctx.client.publish(PARTS)
    await ctx.client.signal(ctx.id, "go")
    await ctx.client.cancel(ctx.id)
    record("sent")
    await ctx.step("ship", effect)


async def interrupted(ctx):
    async def charge():
        record("charging")
        if not IS_NEW:
            await asyncio.Event().wait()

    await ctx.step("quote", effect, "new" if IS_NEW else "old")
    await ctx.step("charge_card" if IS_NEW else "charge", charge)
    await ctx.sleep("nap", "1s")
    await ctx.step("ship", effect)
    record("shipped")


async def misbehaves(ctx):
    match os.environ["FAULT"]:
        case "hangs":
            await asyncio.Event().wait()
        case "blocks":
            gate("never")
        case "exits":
            sys.exit(0)


async def handle(ctx):
    if ctx.data == "emptied" and IS_NEW:
        return
    await globals().get(ctx.data, renamed)(ctx)
    await ctx.wait("go")


flow = (worker if "PLAIN" in os.environ else workflow)(QUEUE, concurrency=8, subscription=SUBSCRIPTION)(handle)

if os.environ.get("FAULT") == "runs":
    run(flow)
