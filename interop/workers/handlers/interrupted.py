"""Workflows whose worker is killed in a step. The scenario makes later versions by editing this text."""

import asyncio
import os
from typing import Any

from danube_tasks import Context, SyncContext, workflow
from observed import QUEUE, gate, record

BOOK = "book"


def effect(ctx: Any) -> None:
    record("began", ctx, key=ctx.step_key)
    gate("go")


@workflow(QUEUE, concurrency=8)
async def main(ctx: Context[str]) -> None:
    if ctx.data == "constant":
        await ctx.step("quote", int)
        await ctx.step(BOOK, effect, ctx)
    elif ctx.data == "template":
        await asyncio.gather(ctx.step(f"pay {ctx.data}", effect, ctx), ctx.step("audit", int))
    elif ctx.data == "unchanged":
        await ctx.step("pack", effect, ctx)
    elif ctx.data == "variable":
        await ctx.step(os.environ.get("STEP", "old"), effect, ctx)
    elif ctx.data == "slept":
        await ctx.step("before sleep", int)
        await ctx.sleep("nap", "1ms")
        await ctx.step(BOOK, effect, ctx)
    elif ctx.data == "joined":
        await ctx.step("before join", int)
        await ctx.join([await ctx.spawn("child", QUEUE, "unchanged")])
        await ctx.step(BOOK, int)
    elif ctx.data == "asking":
        await ctx.step("before park", int)
        if not ctx.resumed:
            await ctx.park("approve")
        await ctx.step(BOOK, int)
    elif ctx.data == "both":
        await asyncio.gather(ctx.step("label", effect, ctx), ctx.step(BOOK, effect, ctx), ctx.wait("go"))
    else:
        await ctx.step("prepare", int)
        await ctx.wait("go")
        await ctx.step(BOOK, int)


@workflow(f"{QUEUE}-first")
def first(ctx: SyncContext[str]) -> None:
    ctx.step("charge", effect, ctx)
