"""Danube, with the broker's and the queues' default settings."""

import asyncio
import itertools
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from danube_tasks import Client, Context, worker
from danube_tasks.testing import local_broker

from .processes import START_S, eventually, python
from .reader import Reader
from .systems import FanOut
from .work import Job, count_run, generate, step_value, time_of


@worker("/bench/*", concurrency=64)
async def steps(ctx: Context[int]) -> list[float]:
    return [time_of(await ctx.step("work", step_value)) for _ in range(ctx.data)]


@worker("parents")
async def parent(ctx: Context[int]) -> list[int]:
    runs = count_run(ctx.id)
    return [sum(await ctx.join(await ctx.spawn_many("children", "children", list(range(ctx.data))))), runs]


@worker("children", concurrency=64)
async def child(ctx: Context[int]) -> int:
    return ctx.data


@worker("sleepers", concurrency=64)
async def sleeper(ctx: Context[int]) -> int:
    runs = count_run(ctx.id)
    for _ in range(ctx.data):
        await ctx.step("work", step_value)
    await ctx.wait("go")
    return runs


@worker("streams", concurrency=4096)
async def stream(ctx: Context[Job]) -> None:
    async def nothing() -> None:
        pass

    async def emit_record(token: str) -> None:
        await ctx.emit(token)
        # A step flushes the output.
        await ctx.step("flush", nothing)

    await generate(ctx.data, ctx.emit if ctx.data["is_batched"] else emit_record)


class Danube:
    def __init__(self, client: Client, http_url: str, queues: int, reads_events: bool) -> None:
        self._client, self._http_url, self._reads_events = client, http_url, reads_events
        self._queues = itertools.cycle([f"/bench/q{number}" for number in range(queues)])

    async def run_steps(self, steps: int) -> list[float]:
        times: list[float] = await self._client.result(await self._client.submit(next(self._queues), steps))
        return times

    async def fan_out(self, children: int) -> FanOut:
        return FanOut(*await self._client.result(await self._client.submit("parents", children)))

    async def suspend(self, steps: int) -> str:
        task = await self._client.submit("sleepers", steps)

        async def check() -> None:
            assert (await self._client.get(task)).state == "parked"

        await eventually(check)
        return task

    async def resume(self, task: str) -> float:
        began = time.monotonic()
        await self._client.signal(task, "go")
        assert await self._client.result(task) > 1, "the task was not replayed"
        return time.monotonic() - began

    async def start(self, job: Job) -> str:
        return await self._client.submit("streams", job)

    async def read(self, stream: str, reader: Reader, is_live: bool) -> None:
        if self._reads_events:
            return await reader.get(f"{self._http_url}/v1/tasks{stream}:output")
        async for event in self._client.output(stream):
            reader.add("".join(event.data).encode())

    async def finish(self, stream: str) -> None:
        await self._client.result(stream)


@asynccontextmanager
async def running(queues: int = 1, reads_events: bool = True) -> AsyncIterator[Danube]:
    async with local_broker() as broker, Client(broker.url, timeout=START_S) as client:
        await broker.ctl("namespaces", "create", "bench")
        with python("danube_tasks", "worker", __name__, "--url", broker.url, "--log-level", "warning"):
            system = Danube(client, broker.console_url, queues, reads_events)
            async with asyncio.timeout(START_S):
                await asyncio.gather(*(system.run_steps(1) for _ in range(queues)))
            yield system
