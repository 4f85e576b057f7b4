"""Each workload prepares a system, and then yields the figures of one turn after another."""

import asyncio
import itertools
import math
import statistics
import time
import uuid
from argparse import Namespace
from collections.abc import AsyncGenerator, Callable
from typing import Any, NamedTuple

from samples import Better

from .reader import Reader
from .systems import Output, Steps
from .work import Job

TOKENS_PER_S = 50
P99_LIMIT_MS = 100
# Bisection takes four trials.
TASK_COUNTS = (5, 10, 25, 50, 100, 150, 200, 300, 400, 500, 600, 750, 1_000, 1_500, 2_000)

#: The direction in which each figure is better.
BETTER: dict[str, Better] = {
    "ms": "lower",
    "ms, p50": "lower",
    "ms, p99": "lower",
    "ms per step, p50": "lower",
    "ms per step, mean": "lower",
    "steps/s": "higher",
    "tasks": "higher",
    "deliveries of the parent": None,
}

Turns = AsyncGenerator[dict[str, float], None]


class Workload(NamedTuple):
    turns: Callable[[Any, Namespace], Turns]
    label: str
    title: str
    """It may name options in braces."""


async def sequential(system: Steps, options: Namespace) -> Turns:
    await system.run_steps(10)
    for _ in range(options.rounds):
        times = await system.run_steps(options.steps + 1)
        gaps = [1000 * (later - earlier) for earlier, later in itertools.pairwise(times)]
        yield {"ms per step, p50": statistics.median(gaps), "ms per step, mean": statistics.mean(gaps)}


async def concurrent(system: Steps, options: Namespace) -> Turns:
    async def keep_running(end: float) -> int:
        steps = 0
        while not steps or time.monotonic() < end:
            assert len(await system.run_steps(10)) == 10
            steps += 10
        return steps

    await asyncio.gather(*(system.run_steps(1) for _ in range(options.tasks)))
    for _ in range(options.rounds):
        began = time.monotonic()
        counts = await asyncio.gather(*(keep_running(began + options.seconds) for _ in range(options.tasks)))
        yield {"steps/s": sum(counts) / (time.monotonic() - began)}


async def fan_out(system: Steps, options: Namespace) -> Turns:
    await system.fan_out(2)
    for _ in range(options.rounds):
        began = time.monotonic()
        result = await system.fan_out(options.children)
        assert result.total == sum(range(options.children))
        yield {"ms": 1000 * (time.monotonic() - began), "deliveries of the parent": result.runs}


async def resume(system: Steps, options: Namespace) -> Turns:
    for task in await asyncio.gather(*(system.suspend(options.replayed) for _ in range(options.rounds))):
        yield {"ms": 1000 * await system.resume(task)}


async def first_chunk(system: Output, options: Namespace) -> Turns:
    await _delays_ms(system, 1, 1)
    for _ in range(options.rounds):
        yield {"ms": statistics.median([(await _delays_ms(system, 1, 1))[0] for _ in range(3)])}


async def streaming(system: Output, options: Namespace) -> Turns:
    await _delays_ms(system, min(options.streams, 64), 2)
    for _ in range(options.rounds):
        delays = await _delays_ms(system, options.streams, math.ceil(options.seconds * TOKENS_PER_S))
        yield {"ms, p50": _percentile(delays, 50), "ms, p99": _percentile(delays, 99)}


async def capacity(system: Output, options: Namespace) -> Turns:
    """Takes a turn for each trial. Only the last turn has a figure."""
    await _delays_ms(system, 1, 1)
    counts, highest = [count for count in TASK_COUNTS if count <= options.most_streams], 0
    while counts:
        middle = len(counts) // 2
        delays = await _delays_ms(system, counts[middle], math.ceil(options.seconds * TOKENS_PER_S))
        if _percentile(delays, 99) <= P99_LIMIT_MS:
            highest, counts = counts[middle], counts[middle + 1 :]
        else:
            counts = counts[:middle]
        yield {} if counts else {"tasks": highest}


async def catch_up(system: Output, options: Namespace) -> Turns:
    jobs = _jobs(1 + options.streams, tokens=8, interval_s=0.25)
    jobs[0].update({"tokens": options.records, "interval_s": 0.001, "is_batched": False})
    streams = await asyncio.gather(*map(system.start, jobs))
    await asyncio.gather(*map(system.finish, streams))
    for _ in range(options.rounds):
        reader, began = Reader(options.records), time.monotonic()
        await system.read(streams[0], reader, is_live=False)
        assert reader.is_complete
        yield {"ms": 1000 * (time.monotonic() - began)}


def _jobs(count: int, tokens: int, interval_s: float) -> list[Job]:
    group = uuid.uuid4().hex
    return [
        Job(group=group, group_len=count, number=number, tokens=tokens, interval_s=interval_s, is_batched=True)
        for number in range(count)
    ]


async def _delays_ms(system: Output, tasks: int, tokens: int) -> list[float]:
    """Returns the time from emit to reader of each token, in ascending order."""

    async def follow(job: Job, reader: Reader) -> str:
        stream = await system.start(job)
        await system.read(stream, reader, is_live=True)
        assert reader.is_complete
        return stream

    readers = [Reader(tokens) for _ in range(tasks)]
    streams = await asyncio.gather(*map(follow, _jobs(tasks, tokens, 1 / TOKENS_PER_S), readers))
    await asyncio.gather(*map(system.finish, streams))
    return sorted(1000 * delay for reader in readers for delay in reader.delays)


def _percentile(ascending: list[float], percent: int) -> float:
    return ascending[math.ceil(len(ascending) * percent / 100) - 1]


STEPS = {
    "sequential": Workload(sequential, "Sequential steps", "One task, {steps:,} sequential steps of 1 KiB"),
    "concurrent": Workload(concurrent, "Concurrent tasks", "{tasks:,} concurrent tasks of ten steps"),
    "fan-out": Workload(fan_out, "Fan-out and join", "Fan-out to {children:,} children and join"),
    "resume": Workload(resume, "Cold resume", "Cold resume after {replayed:,} steps"),
}
OUTPUT = {
    "first-chunk": Workload(first_chunk, "First chunk", "First chunk on an idle server"),
    "streaming": Workload(
        streaming, "Streaming", f"{{streams:,}} tasks at {TOKENS_PER_S} tokens/s, from emit to one reader each"
    ),
    "capacity": Workload(capacity, "Capacity", f"Most tasks at {TOKENS_PER_S} tokens/s with a p99 within {P99_LIMIT_MS} ms"),
    "catch-up": Workload(
        catch_up, "Catching up", "Catching up on {records:,} records, written while {streams:,} other tasks wrote 8 each"
    ),
}
