from contextlib import suppress

from danube_tasks import OutputTooLarge, StepFailed, worker
from observed import QUEUE, record

CHUNK = "x" * 199_998


@worker(QUEUE, retries=0)
async def overflow(ctx):
    """Each wait ends a delivery, and the next one does not know how much the task has emitted."""

    async def fill():
        chunks = 0
        with suppress(OutputTooLarge):
            while True:
                await ctx.emit(CHUNK)
                chunks += 1
        return chunks

    await ctx.step("fill", fill)
    await ctx.wait("step")
    with suppress(StepFailed):
        await ctx.step("late", ctx.emit, CHUNK)
    await ctx.wait("task")
    await ctx.emit(CHUNK)


@worker(QUEUE)
async def follow(ctx):
    record("following", ctx)
    return [event.kind async for event in ctx.client.output(ctx.data)]
