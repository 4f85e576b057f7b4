"""Workflows that ask a person. The variable FEE stands for a deploy that computes another amount."""

import asyncio
import os
from functools import partial
from typing import Any

from danube_tasks import Context, SyncContext, workflow
from observed import QUEUE, gate, record

FEE = int(os.environ.get("FEE", "0"))


def notify(ctx: Any, signal: str) -> None:
    record("asked", ctx, signal=signal, key=ctx.step_key)
    gate("notified")


def pay(ctx: Any, euros: int) -> int:
    record("paid", ctx, euros=euros)
    return euros


async def refund(ctx: Context[Any], euros: int, **options: Any) -> int:
    is_approved = await ctx.ask("refund", f"Refund {euros} €?", notify=partial(notify, ctx), **options)
    return await ctx.step("pay", pay, ctx, euros) if is_approved else 0


@workflow(QUEUE, retries=0)
async def main(ctx: Context[dict[str, Any]]) -> Any:
    if "texts" in ctx.data:
        return await asyncio.gather(*(ctx.ask(f"q{number}", text) for number, text in enumerate(ctx.data["texts"])))
    await ctx.step("quote", int)
    paid = [await refund(ctx, euros + FEE, timeout=ctx.data.get("timeout")) for euros in ctx.data["amounts"]]
    if "next" in ctx.data:
        return await ctx.continue_with(ctx.data["next"])
    if ctx.data.get("fails"):
        raise RuntimeError("the handler fails")
    return paid


@workflow(f"{QUEUE}-blocking")
def blocking(ctx: SyncContext[int]) -> bool:
    return ctx.ask("refund", f"Refund {ctx.data} €?", notify=partial(notify, ctx))
