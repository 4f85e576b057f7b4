from contextlib import suppress

from danube_tasks import PermanentError, StepFailed, worker
from observed import QUEUE


def charge():
    raise PermanentError("declined")


@worker(QUEUE)
async def relay(ctx):
    await ctx.step("value", lambda: {"n": 2**64})
    await ctx.step("value", lambda: b"\xff")
    with suppress(StepFailed):
        await ctx.step("charge", charge)
    await ctx.wait_any(["\U0001f44d", "\uff01"])
    await ctx.wait("late", timeout=0, default=None)
    await ctx.sleep("nap", "1ms")
    await ctx.join(await ctx.spawn_many("ask", part, [1, 2]))
    await ctx.wait("go")


@worker(f"{QUEUE}-parts")
async def part(ctx):
    return 2 * ctx.data
