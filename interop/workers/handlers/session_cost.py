"""A chat that reports when each message has reached it, for `session_cost.py`."""

import time

from danube_tasks import Context, SyncContext, workflow
from observed import DIRECTORY, QUEUE

RECENT = 8
arrivals = (DIRECTORY / "arrivals").open("w", buffering=1)


def answer_blocking(task: str, text: str) -> str:
    arrivals.write(f"{task} {time.monotonic_ns()}\n")
    return text.upper()


async def answer(task: str, text: str) -> str:
    return answer_blocking(task, text)


@workflow(f"{QUEUE}-async")
async def chat(ctx: Context[list[str]]) -> None:
    recent = ctx.data
    while (text := await ctx.wait("message", timeout="30d", default=None)) is not None:
        recent = [*recent[-RECENT:], text, await ctx.step("answer", answer, ctx.id, text)]
        if await ctx.should_continue():
            return await ctx.continue_with(recent)


@workflow(f"{QUEUE}-def")
def blocking_chat(ctx: SyncContext[list[str]]) -> None:
    recent = ctx.data
    while (text := ctx.wait("message", timeout="30d", default=None)) is not None:
        recent = [*recent[-RECENT:], text, ctx.step("answer", answer_blocking, ctx.id, text)]
        if ctx.should_continue():
            return ctx.continue_with(recent)
