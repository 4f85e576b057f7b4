"""Workflows whose data lists their calls. Each deferred task has its number as its data."""

import os
from typing import Any

from danube_tasks import Context, PermanentError, SyncContext, workflow
from observed import QUEUE


def end(verdict: str) -> None:
    if verdict == "fail":
        raise PermanentError("no stock")


@workflow(QUEUE)
async def main(ctx: Context[list[Any]]) -> Any:
    for number, call in enumerate(ctx.data, 1):
        if call == "withdraw":
            await ctx.withdraw_deferred("refund")
        elif call == "continue":
            return await ctx.continue_with(ctx.data[number:])
        elif call == "wait":
            end(await ctx.wait("go"))
        elif call == "pack":
            await ctx.step("pack", int)
        else:
            await ctx.defer("refund", os.environ.get("REFUNDS", f"{QUEUE}-refunds"), call, on=["failed", "cancelled"])
    return None


@workflow(f"{QUEUE}-blocking")
def blocking(ctx: SyncContext[int]) -> None:
    ctx.defer("refund", f"{QUEUE}-refunds", ctx.data)
    ctx.withdraw_deferred("refund")
    end(ctx.wait("go"))
