"""Workflows whose worker is killed in a step. The scenario makes later versions by editing this text."""

import asyncio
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
    else:
        await ctx.step("prepare", int)
        await ctx.wait("go")
        await ctx.step(BOOK, int)


@workflow(f"{QUEUE}-first")
def first(ctx: SyncContext[str]) -> None:
    ctx.step("charge", effect, ctx)
