"""The agent of the soak for steps. Each run of a step or a child has a value of its own, so a repeat cannot hide."""

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from typing import Any

from danube_tasks import Context, worker
from observed import QUEUE, record


@worker(f"{QUEUE}-agents", concurrency=16)
async def agent(ctx: Context[Any]) -> dict[str, Any]:
    plan = ctx.data
    delivery = secrets.token_hex(6)
    values: dict[str, Any] = {}

    def note(what: str, name: str, value: Any) -> None:
        record(what, ctx, round=plan["round"], delivery=delivery, name=name, value=value)

    def keep(name: str, value: Any) -> None:
        values[name] = value
        note("got", name, value)

    async def step(name: str, make: Callable[[], Awaitable[str]]) -> None:
        async def run() -> str:
            note("ran", name, None)
            return await make()

        keep(name, await ctx.step(name, run))

    async def think() -> str:
        await asyncio.sleep(plan["pause_ms"] / 1000)
        return secrets.token_hex(6)

    async def write() -> str:
        text = ""
        for _ in range(plan["words"]):
            word = await think() + " "
            await ctx.emit(word)
            text += word
        return text

    note("task", "agent", delivery)
    await step("plan", think)
    await step("draft", write)
    items = [{**plan, "name": f"child {number}"} for number in range(plan["children"])]
    children = await ctx.spawn_many("ask", f"{QUEUE}-children", items)
    await asyncio.gather(step("left", think), step("right", think))
    for item, answer in zip(items, await ctx.join(children), strict=True):
        keep(item["name"], answer)
    keep("hint", await ctx.wait("hint"))
    await ctx.sleep("nap", plan["sleep_ms"] / 1000)
    for number in range(plan["steps"]):
        await step(f"tool {number}", think)
    keep("approval", await ctx.wait("approval", timeout="1d"))
    await step("answer", write)
    await ctx.submit_with_ack(f"{QUEUE}-children", {**plan, "name": "successor", "sender": delivery})
    return {"values": values, "main": await write(), "delivery": delivery}


@worker(f"{QUEUE}-children", concurrency=32)
async def child(ctx: Context[Any]) -> str:
    plan = ctx.data
    value: str = plan.get("sender") or secrets.token_hex(6)
    record("task", ctx, round=plan["round"], delivery="", name=plan["name"], value=value)
    await asyncio.sleep(plan["pause_ms"] / 200)
    return value
