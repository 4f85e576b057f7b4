"""What the handlers of all systems do. Times are those of the monotonic clock, which the processes of a machine share."""

import asyncio
import math
import random
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TypedDict

VALUE_LEN = 1 << 10
# The least time between two records of a task. It is Danube's, and `batched` gives it to the peers.
BATCH_S = 0.05
# The tokens of all tasks that are due within this time share a timer.
_TICK_S = 0.002
_PADDING = random.Random(0).randbytes(VALUE_LEN // 2).hex()

_runs: Counter[str] = Counter()
_arrivals: Counter[str] = Counter()
_starts: dict[str, asyncio.Future[float]] = {}
_ticks: dict[int, asyncio.Event] = {}


class Job(TypedDict):
    """The input of a task that emits."""

    # The tasks of a group start their tokens once all of them run.
    group: str
    group_len: int
    number: int
    tokens: int
    interval_s: float
    # If not, each token is a record of its own.
    is_batched: bool


async def step_value() -> str:
    return f"{time.monotonic():.6f} {_PADDING}"[:VALUE_LEN]


def time_of(value: str) -> float:
    return float(value.partition(" ")[0])


def count_run(task: str) -> int:
    """Returns how often this worker has run the task's handler from the top, including now."""
    _runs[task] += 1
    return _runs[task]


async def generate(job: Job, emit: Callable[[str], Awaitable[object]]) -> None:
    """Emits tokens that contain their time. One that is overdue contains the time at which it was due."""
    # The tasks are spread evenly over the intervals of tokens and of records.
    first = await _start_of(job) + job["number"] / job["group_len"] * max(2 * BATCH_S, job["interval_s"])
    for index in range(job["tokens"]):
        tick = math.ceil((first + index * job["interval_s"]) / _TICK_S)
        if tick * _TICK_S > time.monotonic():
            await _event_at(tick).wait()
        await emit(f"<{min(time.monotonic(), (tick + 1) * _TICK_S):.6f}>")


async def batched(job: Job, write: Callable[[list[str]], Awaitable[object]]) -> None:
    """Generates tokens, and writes them as Danube's library does: the first at once, and one request at a time."""
    if not job["is_batched"]:
        return await generate(job, lambda token: write([token]))
    buffer: list[str] = []
    has_tokens = asyncio.Event()

    async def emit(token: str) -> None:
        buffer.append(token)
        has_tokens.set()

    async with asyncio.TaskGroup() as group:
        group.create_task(generate(job, emit))
        left = job["tokens"]
        while left:
            await has_tokens.wait()
            has_tokens.clear()
            tokens, due = buffer.copy(), time.monotonic() + BATCH_S
            buffer.clear()
            await write(tokens)
            if left := left - len(tokens):
                await asyncio.sleep(due - time.monotonic())


async def _start_of(job: Job) -> float:
    start = _starts.setdefault(job["group"], asyncio.get_running_loop().create_future())
    _arrivals[job["group"]] += 1
    if _arrivals[job["group"]] == job["group_len"]:
        # The last readers need time to connect.
        start.set_result(time.monotonic() + 0.1 + 0.0005 * job["group_len"])
    return await asyncio.shield(start)


def _event_at(tick: int) -> asyncio.Event:
    if tick not in _ticks:
        _ticks[tick] = asyncio.Event()
        asyncio.get_running_loop().call_at(tick * _TICK_S, partial(_fire, tick))
    return _ticks[tick]


def _fire(tick: int) -> None:
    _ticks.pop(tick).set()
