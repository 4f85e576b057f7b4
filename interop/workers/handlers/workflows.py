"""Failures, waits, children and deferred tasks of workflows. A task's `do` names its handler."""

import asyncio
from contextlib import suppress
from typing import Any

from danube_tasks import Context, PermanentError, StepFailed, StepRefused, step, worker, workflow
from observed import DIRECTORY, QUEUE, record

OTHERS = f"{QUEUE}-others"


class Outage(Exception):
    pass


async def run(ctx: Context[Any], name: str, fails: int = 0, until: str = "", **options: Any) -> str:
    """Runs a step that the scenario can count. It `fails` so often, or `until` that gate is open."""

    def call_service() -> str:
        record("ran", ctx, step=name, key=ctx.step_key)
        if count_run(ctx) <= fails or (until and not (DIRECTORY / until).exists()):
            raise Outage("503")
        return name

    return await ctx.step(name, step(**options)(call_service) if options else call_service)


def count_run(ctx: Context[Any]) -> int:
    with (DIRECTORY / ctx.step_key).open("a") as runs:
        runs.write("x")
        return runs.tell()


async def echo(ctx: Context[Any]) -> Any:
    record("echo", ctx, value=ctx.data["value"], key=ctx.idempotency_key, attributes=dict(ctx.attributes))
    return ctx.data["value"]


async def fail(ctx: Context[Any]) -> None:
    raise PermanentError("no paper")


async def clean_up(ctx: Context[Any]) -> None:
    record("cleaned", ctx, name=ctx.data["name"], parent=ctx.parent_end.task, state=ctx.parent_end.state)


async def provision(ctx: Context[Any]) -> None:
    await run(ctx, "charge")
    try:
        await run(ctx, "provision", fails=ctx.data["fails"])
    except Exception:
        await run(ctx, "refund")
        raise


async def back_off(ctx: Context[Any]) -> None:
    await run(ctx, "call", fails=1, backoff="1h")


async def time_out(ctx: Context[Any]) -> Any:
    @step(timeout="10ms", retries=1)
    async def hang() -> None:
        await asyncio.Event().wait()

    try:
        await ctx.step("hang", hang)
    except StepFailed as error:
        return [error.type, error.tries]


async def hang_in_second_try(ctx: Context[Any]) -> Any:
    async def call_service() -> None:
        runs = count_run(ctx)
        record("ran", ctx, step="call", key=ctx.step_key)
        if runs == 2:
            await asyncio.Event().wait()
        raise Outage("503")

    try:
        await ctx.step("call", call_service)
    except StepFailed as error:
        return error.tries


async def approve(ctx: Context[Any]) -> None:
    approval = asyncio.create_task(ctx.wait("approval"))
    deadline = asyncio.create_task(ctx.sleep("deadline", "1d"))
    done, _ = await asyncio.wait([approval, deadline], return_when=asyncio.FIRST_COMPLETED)
    deadline.cancel()
    record("ran", ctx, step="approved" if approval in done else "expired")


async def approve_all(ctx: Context[Any]) -> None:
    if all(await asyncio.gather(ctx.wait("approval"), run(ctx, "ask"), return_exceptions=True)):
        record("ran", ctx, step="approved")


async def remind(ctx: Context[Any]) -> Any:
    for pause in ("1ms", "1ms", "1d"):
        calls = [ctx.wait("answer"), ctx.sleep("pause", pause)]
        if ctx.data["is_native"]:
            done, pending = await asyncio.wait(map(asyncio.create_task, calls), return_when=asyncio.FIRST_COMPLETED)
            pending.pop().cancel()
            answer = done.pop().result()
        else:
            _, answer = await ctx.race(*calls)
        if answer:
            return answer
        await run(ctx, "remind")


async def tolerate(ctx: Context[Any]) -> None:
    with suppress(StepFailed):
        await run(ctx, "optional", fails=1, retries=0)
    await ctx.join(await ctx.spawn("print", OTHERS, {"do": "fail"}), return_errors=True)
    await run(ctx, "email")
    await run(ctx, "deliver", until="courier")


async def fail_in_a_step(ctx: Context[Any]) -> None:
    await run(ctx, "deliver", until="never")


async def use_sandbox(ctx: Context[Any]) -> None:
    await ctx.defer("always", OTHERS, {"do": "clean_up", "name": "always"})
    await ctx.defer("undo", OTHERS, {"do": "clean_up", "name": "undo"}, on=("failed", "cancelled"))
    await ctx.wait("go")
    await run(ctx, "work", fails=ctx.data["fails"], retries=0)


async def delegate(ctx: Context[Any]) -> None:
    await ctx.defer("report", OTHERS, {"do": "echo", "value": "deferred"})
    await ctx.spawn("part", OTHERS, {"do": "echo", "value": "child"})
    await ctx.spawn("other", OTHERS, {"do": "echo", "value": "other tenant"}, key="globex", priority="bulk")
    await ctx.submit_with_ack(OTHERS, {"do": "echo", "value": "successor"})


async def spawn_and_fail(ctx: Context[Any]) -> None:
    await ctx.join(await ctx.spawn_many("parts", OTHERS, [{"do": "echo", "value": value} for value in ("left", "right")]))
    await run(ctx, "assemble", fails=1, retries=0)


async def nap(ctx: Context[Any]) -> None:
    for _ in range(3):
        await ctx.sleep("nap", "50ms")
    await ctx.wait("go")


async def spawn_duplicates(ctx: Context[Any]) -> Any:
    try:
        await ctx.spawn_many("parts", OTHERS, [{"do": "echo", "value": value} for value in "pqr"], dedup="same")
    except StepRefused as error:
        return error.type


async def share_child(ctx: Context[Any]) -> Any:
    return await ctx.join(await ctx.spawn("shared", f"{QUEUE}-shared", 20, dedup="same"))


async def charge_slowly(ctx: Context[Any]) -> None:
    async def charge() -> None:
        record("charging", ctx)
        await asyncio.Event().wait()

    await ctx.step("charge_card" if (DIRECTORY / "renamed").exists() else "charge", charge)


async def fill(ctx: Context[Any]) -> bytes:
    return b"\xff" * int(ctx.data["len"])


async def pass_large_values(ctx: Context[Any]) -> Any:
    size = ctx.data["len"]
    own = await ctx.step("large", lambda: b"\xff" * size)
    with suppress(StepFailed):
        await ctx.step("larger", lambda: b"\xff" * 4_128_769)
    await ctx.emit(len(own))
    child = await ctx.join(await ctx.spawn("child", OTHERS, {"do": "fill", "len": size}))
    return own if len(child) == len(await ctx.wait("upload")) else None


async def dispatch(ctx: Context[Any]) -> Any:
    return await globals()[ctx.data["do"]](ctx)


main = workflow(QUEUE, concurrency=16, retries=2, backoff="1ms")(dispatch)
others = worker(OTHERS, concurrency=16, retries=0)(dispatch)
