import asyncio
import os
from contextlib import suppress

from danube_tasks import ChildFailed, OutputTooLarge, PermanentError, StepFailed, StepRefused, WaitTimeout, worker
from observed import QUEUE, gate, record

PARTS = f"{QUEUE}-parts"


def run(ctx, name, value=None):
    """Returns a step that the scenario can count."""

    async def body():
        record("ran", ctx, step=name)
        return value

    return ctx.step(name, body)


async def echo(ctx):
    return ctx.data["value"]


async def fail(ctx):
    raise PermanentError("no paper")


async def hang(ctx):
    await ctx.emit("hanging")
    await ctx.wait("never")


async def research(ctx):
    questions = await run(ctx, "plan", ["a", "b"])
    answers = await ctx.join(await ctx.spawn_many("ask", QUEUE, [{"do": "echo", "value": text} for text in questions]))
    if not await ctx.wait("approval", timeout="3d", default=False):
        return "declined"
    await ctx.sleep("embargo", "20ms")

    async def write():
        record("ran", ctx, step="write")
        for answer in answers:
            await ctx.emit(answer)
        return "".join(answers)

    return await ctx.step("write", write)


async def chord(ctx):
    children = await ctx.spawn_many("parts", PARTS, range(ctx.data["parts"]))
    if ctx.attempt == 1:
        raise ValueError("after the spawn")
    return await ctx.join(children)


async def join_later(ctx):
    child = await ctx.spawn("child", ctx.data["queue"], 20)
    await ctx.wait("go")
    return await ctx.join(child)


async def reorder(ctx):
    names = ["a", "b", "b", "gone"] if ctx.attempt == 1 else ["new", "b", "a", "b"]
    values = [await run(ctx, name, f"{name}{number} of attempt {ctx.attempt}") for number, name in enumerate(names)]
    if ctx.attempt == 1:
        raise ValueError("a new version is deployed")
    return values


async def progress_in_each_attempt(ctx):
    await run(ctx, f"attempt-{ctx.attempt}")
    if ctx.attempt < 5:
        raise ValueError("not yet")
    return ctx.attempt


async def progress_in_the_last_attempt(ctx):
    if not ctx.is_last_attempt:
        raise ValueError("not yet")
    await run(ctx, "progress")
    return [ctx.attempt, ctx.is_last_attempt]


async def fail_beside_a_step(ctx):
    began = asyncio.Event()

    async def slow():
        began.set()
        await asyncio.sleep(0.2)
        return ctx.attempt

    async def flaky():
        if ctx.attempt == 1:
            await began.wait()
            raise ValueError("beside a running step")
        return ctx.attempt

    return await asyncio.gather(ctx.step("slow", slow), ctx.step("flaky", flaky))


async def catch_unrecorded(ctx):
    async def flaky():
        record("ran", ctx, step="flaky")
        raise ValueError("it is down")

    with suppress(ValueError):
        await ctx.step("flaky", flaky)
    await ctx.wait("go")


async def race(ctx):
    child = await ctx.spawn("child", QUEUE, {"do": "hang"})
    joined = asyncio.create_task(ctx.join(child, return_errors=True))
    deadline = asyncio.create_task(ctx.sleep("deadline", "1ms"))
    done, pending = await asyncio.wait([joined, deadline], return_when=asyncio.FIRST_COMPLETED)
    for branch in pending:
        branch.cancel()
    await asyncio.gather(*done)
    await ctx.wait("go")
    return joined in done


async def large(ctx):
    text = "x" * (2 << 20)
    await ctx.step("measure", lambda: len(text))
    await run(ctx, "huge", text)


async def collect(ctx):
    first = await ctx.wait_any(["vote", "veto"])
    return [first.name, first.value, await ctx.wait("vote"), await ctx.wait("vote")]


async def time_out(ctx):
    answer = await ctx.wait("answer", timeout="1ms", default="silence")
    try:
        await ctx.wait("other", timeout=0)
    except WaitTimeout as error:
        raised = error.step
    await ctx.wait("go")
    return [answer, raised, await ctx.wait("answer")]


async def ask_again(ctx):
    await run(ctx, "ask")
    return await ctx.wait("answer", timeout="1d" if os.path.exists(ctx.data["gate"]) else "1ms")


async def supervise(ctx):
    children = await ctx.spawn_many("work", QUEUE, [{"do": "echo", "value": 1}, {"do": "fail"}, {"do": "hang"}])
    outcomes = await ctx.join(children, return_errors=True)
    try:
        await ctx.join(children)
    except ChildFailed as error:
        return [outcomes[0], outcomes[1].type, outcomes[2].state, error.message]


async def compensate(ctx):
    async def charge():
        record("ran", ctx, step="charge")
        raise PermanentError("card declined")

    try:
        return await ctx.step("charge", charge)
    except StepFailed as error:
        await run(ctx, "refund")
        await ctx.wait("go")
        return [error.step, error.type, error.message]


async def repair(ctx):
    async def deploy():
        record("ran", ctx, step="deploy")
        if not os.path.exists(ctx.data["needs"]):
            raise PermanentError("it is missing")
        return "deployed"

    return [await run(ctx, "build", "built"), await ctx.step("deploy", deploy)]


async def branches(ctx):
    async def work():
        await ctx.step("slow", asyncio.sleep, 0.3)
        return await run(ctx, "after slow", "worked")

    return await asyncio.gather(ctx.wait("a"), ctx.wait("b"), work())


async def swallow(ctx):
    answer = "swallowed"
    with suppress(BaseException):
        answer = await ctx.wait("go")
    with suppress(BaseException):
        answer = await run(ctx, "keep", answer)
    return answer


async def typed_wait(ctx):
    return [await ctx.wait("limit", timeout="1d", value_type=int), await ctx.wait("limit", timeout=0, default=0, value_type=int)]


async def unanswered_fan_out(ctx):
    children = await ctx.spawn_many("ask", f"{QUEUE}-unserved", range(1001))
    await ctx.join(children[1000:])


async def misuse(ctx):
    async def refusal(call):
        try:
            await call
        except (StepRefused, StepFailed, OutputTooLarge) as error:
            return f"{type(error).__name__}: {error}"

    twins = [refusal(ctx.step("twin", asyncio.sleep, 0)) for _ in range(2)]
    return {
        "twins": await asyncio.gather(*twins),
        "nested": await refusal(ctx.step("outer", lambda: run(ctx, "inner"))),
        "wait": await refusal(ctx.step("waits", lambda: ctx.wait("inner"))),
        "name": await refusal(run(ctx, "")),
        "fan_out": await refusal(ctx.spawn_many("ask", PARTS, range(9_990))),
        "target": await refusal(ctx.spawn("reserved", "/system/steps/1", 1)),
        "chunk": await refusal(ctx.emit("x" * (257 << 10))),
    }


async def follow_up(ctx):
    await ctx.submit_with_ack(PARTS, ctx.attempt)
    if ctx.attempt == 1:
        raise ValueError("before the ack")


async def stream(ctx):
    async def write(words):
        record("ran", ctx, step=words[0], key=ctx.step_key, task_key=ctx.idempotency_key)
        for word in words:
            await ctx.emit(f"{word}{ctx.attempt} ")
        if words[0] == "c":
            await asyncio.to_thread(gate, "finish")
        return "".join(f"{word}{ctx.attempt} " for word in words)

    return await ctx.step("first", write, ["a", "b"]) + await ctx.step("second", write, ["c", "d"])


async def block_on_own_queue(ctx):
    return await ctx.client.result(await ctx.submit(QUEUE, {"do": "echo", "value": 1}))


@worker(QUEUE, concurrency=4, retries=2, backoff="1ms")
async def main(ctx):
    return await globals()[ctx.data["do"]](ctx)


@worker(PARTS, concurrency=64)
async def part(ctx):
    return 2 * ctx.data
