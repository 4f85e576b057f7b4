"""The agent of the soak for steps. Each run of a step or a child has a value of its own, so a repeat cannot hide."""

import asyncio
import json
import os
import secrets
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from danube_tasks import Context, PermanentError, worker, workflow
from observed import QUEUE, record

RELEASE = int(os.environ["RELEASE"])
# A faulty release renames a step for these rounds, which have recorded it. Its fix would hold a task that had used the new name.
RENAMED = json.loads(os.environ["RENAMED"])


async def defer_for_each_end(ctx: Context[Any], parent: str) -> None:
    for end in ("done", "failed", "cancelled"):
        await ctx.defer(end, f"{QUEUE}-children", {**ctx.data, "name": f"deferred: {parent} {end}"}, on=(end,))


async def sandbox(ctx: Context[Any]) -> None:
    await defer_for_each_end(ctx, "sandbox")
    record("task", ctx, round=ctx.data["round"], delivery="", name="sandbox", value=None)
    if await ctx.wait("end") == "failed":
        raise PermanentError("the sandbox has failed")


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

        is_renamed = name == "plan" and plan["round"] in RENAMED
        keep(name, await ctx.step("make plan" if is_renamed else name, run))

    async def added_steps(place: str) -> None:
        for release in range(plan["release"] + 1, RELEASE + 1):
            name = f"{place} {release}"
            keep(f"patched: {name}", await ctx.patched(name))
            if values[f"patched: {name}"]:
                await step(name, think)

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
    await added_steps("prepare")
    await step("plan", think)
    await defer_for_each_end(ctx, "agent")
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
    for number in range(plan["questions"]):
        name = f"refund {number}"
        keep(name, await ctx.ask("refund", f"Pay {name}?", notify=partial(note, "asked", name)))
    keep("approval", await ctx.wait("approval", timeout="1d"))
    await added_steps("review")
    await step("answer", write)
    await ctx.submit_with_ack(f"{QUEUE}-children", {**plan, "name": "successor", "sender": delivery})
    return {"values": values, "main": await write(), "delivery": delivery}


async def dispatch(ctx: Context[Any]) -> Any:
    return await (sandbox if ctx.data.get("is_sandbox") else agent)(ctx)


agents = worker(f"{QUEUE}-agents", concurrency=16)(dispatch)
workflows = workflow(f"{QUEUE}-workflows", concurrency=16)(dispatch)


@worker(f"{QUEUE}-children", concurrency=32)
async def child(ctx: Context[Any]) -> str:
    plan = ctx.data
    value: str = plan.get("sender") or secrets.token_hex(6)
    if ctx.parent_end:
        value = f"{ctx.parent_end.task} {ctx.parent_end.state}"
    record("task", ctx, round=plan["round"], delivery="", name=plan["name"], value=value)
    await asyncio.sleep(plan["pause_ms"] / 200)
    return value
