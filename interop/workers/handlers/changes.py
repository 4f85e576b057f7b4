import asyncio
import os

from danube_tasks import Context, workflow
from observed import QUEUE, gate


def members() -> set[str]:
    return set("hgfedcba")


async def amount(ctx: Context, _: None) -> float:
    return await ctx.wait("amount", value_type=float if os.environ.get("AMOUNT") == "float" else int)


async def chain(ctx: Context, left: int) -> str:
    if left == 2:
        await ctx.defer("close", f"{QUEUE}-unserved")
    await ctx.step("charge", lambda: left)
    return await ctx.continue_with(["chain", left - 1]) if left else "end"


async def grow(ctx: Context, state: str) -> int:
    size = await ctx.wait("size")
    return await ctx.continue_with(["grow", "x" * size]) if size else len(state)


async def busy(ctx: Context, _: None) -> None:
    async def notify() -> None:
        await asyncio.to_thread(gate, "notify")
        await ctx.step("ask", lambda: None)

    await asyncio.gather(ctx.wait("approved"), notify())


async def lossy(ctx: Context, _: None) -> list:
    return [await ctx.step("load", lambda: members())]


async def loop(ctx: Context, _: None) -> str:
    found = await ctx.step("members", members)
    await ctx.wait("go")
    return "".join(found)


@workflow(QUEUE, retries=0)
async def main(ctx: Context) -> object:
    name, argument = ctx.data
    return await globals()[name](ctx, argument)
