"""Named tasks that take signals and continue, each as `async def` and as `def`. A task's `do` names its handler."""

from typing import Any

from danube_tasks import Context, SyncContext, workflow
from observed import QUEUE, record

BLOCKING = f"{QUEUE}-def"


async def collect(ctx: Context[Any]) -> Any:
    """Returns the messages before a null, and continues after each `per_link` of them."""
    texts = ctx.data.get("texts", [])
    if not texts:
        await ctx.defer("close", QUEUE, {"do": "close", "first": ctx.id})
    for _ in range(ctx.data["per_link"]):
        if (text := await ctx.wait("message")) is None:
            return {"name": ctx.task_name, "texts": texts}
        await ctx.emit(text, part=text)
        texts.append(text)
    return await ctx.continue_with({**ctx.data, "texts": texts})


def collect_blocking(ctx: SyncContext[Any]) -> Any:
    texts = ctx.data.get("texts", [])
    if not texts:
        ctx.defer("close", QUEUE, {"do": "close", "first": ctx.id})
    for _ in range(ctx.data["per_link"]):
        if (text := ctx.wait("message")) is None:
            return {"name": ctx.task_name, "texts": texts}
        ctx.emit(text, part=text)
        texts.append(text)
    return ctx.continue_with({**ctx.data, "texts": texts})


async def close(ctx: Context[Any]) -> None:
    record("closed", ctx, first=ctx.data["first"], last=ctx.parent_end.task, state=ctx.parent_end.state)


async def delegate(ctx: Context[Any]) -> Any:
    return await ctx.join(await ctx.spawn("chat", ctx.data["queue"], {"do": "collect", "per_link": 1}))


async def lose_race(ctx: Context[Any]) -> Any:
    await ctx.wait("go")
    await ctx.race(ctx.wait("stop"), ctx.wait("message"))
    return await ctx.continue_with({"do": "collect", "per_link": 5})


def lose_race_blocking(ctx: SyncContext[Any]) -> Any:
    ctx.wait("go")
    ctx.race(lambda c: c.wait("stop"), lambda c: c.wait("message"))
    return ctx.continue_with({"do": "collect", "per_link": 5})


async def fill_log(ctx: Context[Any]) -> None:
    steps = 0
    while not await ctx.should_continue():
        steps += await ctx.step("count", lambda: 1)
    record("advised", ctx, steps=steps)
    await ctx.wait("go")


def fill_log_blocking(ctx: SyncContext[Any]) -> None:
    steps = 0
    while not ctx.should_continue():
        steps += ctx.step("count", lambda: 1)
    record("advised", ctx, steps=steps)
    ctx.wait("go")


@workflow(QUEUE, concurrency=8, retries=0)
async def main(ctx: Context[Any]) -> Any:
    return await globals()[ctx.data["do"]](ctx)


@workflow(BLOCKING, concurrency=8, retries=0)
def blocking(ctx: SyncContext[Any]) -> Any:
    return globals()[f"{ctx.data['do']}_blocking"](ctx)
