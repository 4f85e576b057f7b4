import asyncio

from danube_tasks import Client, DanubeError, Refused, worker
from observed import QUEUE, gate, record


async def submit(ctx, count, size, gets=0):
    queue = f"{QUEUE}-{ctx.id.rpartition('@')[2]}-{ctx.attempt}"
    submits = asyncio.gather(*(ctx.client.submit(queue, "é" * (size // 2)) for _ in range(count)))
    tasks, *_ = await asyncio.gather(submits, *(ctx.client.get(ctx.id) for _ in range(gets)))
    return {"queue": queue, "tasks": tasks}


async def exceed(ctx, size):
    async def refusal(call):
        try:
            await call
        except DanubeError as error:
            return f"{type(error).__name__}: {error}"

    return {
        "submit": await refusal(ctx.client.submit(f"{QUEUE}-large", "x" * size)),
        "missing": await refusal(ctx.client.get(f"{QUEUE}-missing@0")),
    }


async def misdirect(ctx, address):
    async with Client(address, timeout="200ms") as client:
        try:
            await client.serve(proxied)
        except Refused as error:
            return str(error)


async def answer(ctx, size):
    return "x" * size


@worker(QUEUE, concurrency=8, retries=5, backoff="1ms")
async def proxied(ctx):
    fields = dict(ctx.data)
    if name := fields.pop("gate", None):
        record("waiting", ctx)
        await asyncio.to_thread(gate, name)
    try:
        actions = {"submit": submit, "exceed": exceed, "misdirect": misdirect, "answer": answer}
        return await actions[fields.pop("do")](ctx, **fields)
    except Exception as error:
        record("failed", ctx, error=repr(error))
        raise
