"""Workflows whose worker is killed in a payment. The scenario makes later versions by editing this text."""

import os
from typing import Any

from danube_tasks import Context, SyncContext, step, workflow
from observed import QUEUE, gate, record


def charge(ctx: Any, euros: int) -> int:
    record("began", ctx, key=ctx.step_key)
    gate("go")
    return euros


@workflow(QUEUE, concurrency=8)
async def main(ctx: Context[str]) -> Any:
    if ctx.data == "once":
        return await ctx.step("once", step(strict=True, retries=0)(charge), ctx, 12)
    if ctx.data == "twice":
        return await ctx.step("twice", step(strict=True, retries=1, backoff=0)(charge), ctx, 12)
    if ctx.data == "accepted":
        # ADDED
        await ctx.step("strict", step(strict=True)(int))
        await ctx.wait("go")
        # MOVED
        return None
    await ctx.step("quote", int)
    if ctx.data == "slept":
        await ctx.sleep("nap", "1ms")
    elif ctx.data == "waiting":
        await ctx.wait("go")
    return await ctx.step("charge", charge, ctx, 12)


@step(strict=True, retries=1, backoff=0)
def add_fee(ctx: Any, order: dict[str, Any]) -> None:
    order["euros"] += 5
    record("charged", ctx, euros=order["euros"])
    if order.get("fails"):
        raise TimeoutError


@workflow(f"{QUEUE}-changing")
async def changing(ctx: Context[str]) -> None:
    order = {"euros": 100, "fails": ctx.data == "try"}
    await ctx.step("fee", add_fee, ctx, order)
    await ctx.wait("go")
    if ctx.data == "continue":
        await ctx.continue_with("try")
    elif ctx.data == "spawn":
        await ctx.spawn("child", f"{QUEUE}-other", order)
    elif ctx.data == "defer":
        await ctx.defer("refund", f"{QUEUE}-other", order)
    else:
        await ctx.submit_with_ack(f"{QUEUE}-other", order)


@workflow(f"{QUEUE}-edited")
async def edited(ctx: Context[str]) -> None:
    is_old = "EDITED" not in os.environ
    if ctx.data == "patch":
        if is_old and await ctx.patched("cents"):
            await ctx.step("price", lambda: int("1200"))
        else:
            await ctx.step("price", lambda: int("12"))
    elif is_old:
        await ctx.step("pay", int)
    if not is_old and ctx.data == "in place":
        await ctx.submit_with_ack(f"{QUEUE}-other")
    await ctx.wait("go")
    if ctx.data == "submit":
        await ctx.submit_with_ack(f"{QUEUE}-other")
    elif ctx.data == "spawn":
        await ctx.spawn("child", f"{QUEUE}-other")


@workflow(f"{QUEUE}-blocking")
def blocking(ctx: SyncContext[str]) -> Any:
    return ctx.step("once", step(strict=True, retries=0)(charge), ctx, 12)
