"""A research agent. Run it with `danube-tasks worker agent.py`."""

from functools import partial

import model
from danube_tasks import Context, worker, workflow


async def generate(ctx: Context[str], instruction: str, material: list[str]) -> str:
    """Streams the model's answer to the page, as the part of the output that has the running step's name."""
    text = ""
    async for word in model.stream(instruction, material):
        await ctx.emit(word)
        text += word
    return text


async def show(ctx: Context[str], question: str, signal: str) -> None:
    """Shows a question on the page, which answers it with this signal."""
    await ctx.emit(signal, part="signal")
    await ctx.emit(question, part="question")


@worker("search", concurrency=8, retries=3, timeout="1 min")
async def search(ctx: Context[str]) -> str:
    return await model.search(ctx.data)


@workflow("research", concurrency=8, retries=5, backoff=0.1, on_error="hold")
async def research(ctx: Context[str]) -> str | None:
    plan = await ctx.step("plan", generate, ctx, "plan", [ctx.data])
    findings = await ctx.join(await ctx.spawn_many("ask", search, plan.splitlines()))

    # This is a step so that a replay does not show them again.
    await ctx.step("findings", ctx.emit, "\n".join(findings))

    question = f"Write a report from these {len(findings)} findings?"
    # Silence means no.
    if not await ctx.ask("approval", question, notify=partial(show, ctx, question), timeout="30 min", default=False):
        return None
    return await ctx.step("report", generate, ctx, "report", findings)
