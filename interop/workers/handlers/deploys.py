"""Two versions of some workflows. `VERSION` selects one, and a task's `do` names its handler."""

import asyncio
import os
from typing import Any

from danube_tasks import Context, PermanentError, StepFailed, worker, workflow
from observed import QUEUE, record

IS_NEW = os.environ["VERSION"] == "2"
PEOPLE = list("hgfedcba")


async def run(ctx: Context[Any], name: str, *args: str) -> str:
    """Runs a step that the scenario can count. Its value is its name and its arguments."""

    def function(*args: str) -> str:
        text = " ".join([name, *args])
        record("ran", ctx, step=text)
        return text

    return await ctx.step(name, function, *args)


async def rename(ctx: Context[Any]) -> None:
    for name in ctx.data["new" if IS_NEW else "old"]:
        await run(ctx, name)
    await ctx.wait("go")
    await run(ctx, "ship")


async def return_early(ctx: Context[Any]) -> None:
    if not IS_NEW:
        await run(ctx, "reserve")
        await ctx.wait("go")


async def drop_failure(ctx: Context[Any]) -> None:
    """The failure leaves `pack` behind, which is then recorded after the refund."""
    refunded = asyncio.Event()

    def decline() -> None:
        raise PermanentError("declined")

    async def pack() -> None:
        await ctx.step("pack", refunded.wait)
        await ctx.wait("go")

    packing = asyncio.create_task(pack())
    try:
        await asyncio.gather(packing, *([] if IS_NEW else [ctx.step("verify", decline)]))
        await run(ctx, "ship")
    except StepFailed:
        await ctx.step("refund", int)
        refunded.set()
    await packing


async def chat(ctx: Context[Any]) -> None:
    for turn in "123":
        await run(ctx, "reply", turn)
        if IS_NEW and (not ctx.data["is_patched"] or await ctx.patched("billing")):
            await run(ctx, "bill", turn)
    await ctx.wait("go")
    if IS_NEW and await ctx.patched("survey"):
        await run(ctx, "survey")


async def reword(ctx: Context[Any]) -> str:
    answer = await run(ctx, "ask", "politely" if IS_NEW else "bluntly")
    await ctx.wait("go")
    return answer


async def pay_each(ctx: Context[Any], people: Any) -> list[str]:
    receipts = []
    for person in people:
        receipts.append(f"{person}: {await run(ctx, 'pay', person)}")
        if len(receipts) == len(PEOPLE) // 2:
            await ctx.wait("go")
    return receipts


async def pay_recorded_set(ctx: Context[Any]) -> list[str]:
    def list_people() -> set[str]:
        return set(PEOPLE)

    return await pay_each(ctx, await ctx.step("people", list_people))


async def pay_unordered(ctx: Context[Any]) -> list[str]:
    """The version stands for the order of `done`, which depends on memory addresses."""
    done, _ = await asyncio.wait([asyncio.create_task(ctx.step(f"find {person}", str, person)) for person in PEOPLE])
    return await pay_each(ctx, sorted((found.result() for found in done), reverse=IS_NEW))


@workflow(QUEUE, concurrency=16, retries=0)
async def main(ctx: Context[Any]) -> Any:
    return await globals()[ctx.data["do"]](ctx)


plain = worker(f"{QUEUE}-plain", retries=0)(rename)
adopted = (workflow if IS_NEW else worker)(f"{QUEUE}-adopted", retries=0)(rename)
