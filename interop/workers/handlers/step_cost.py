"""The same steps under both decorators, for `step_cost.py`."""

import time
from typing import Any

from danube_tasks import Context, SyncContext, worker, workflow
from observed import QUEUE


async def charge(order: dict[str, Any], number: int) -> int:
    return number


def charge_blocking(order: dict[str, Any], number: int) -> int:
    return number


async def steps(ctx: Context[Any]) -> float:
    """Returns the CPU time of the process, in seconds."""
    for number in range(ctx.data["steps"]):
        await ctx.step("charge", charge, ctx.data["order"], number)
    return time.process_time()


def blocking_steps(ctx: SyncContext[Any]) -> float:
    for number in range(ctx.data["steps"]):
        ctx.step("charge", charge_blocking, ctx.data["order"], number)
    return time.process_time()


async_worker = worker(f"{QUEUE}-async-worker", concurrency=64)(steps)
async_workflow = workflow(f"{QUEUE}-async-workflow", concurrency=64)(steps)
def_worker = worker(f"{QUEUE}-def-worker", concurrency=64)(blocking_steps)
def_workflow = workflow(f"{QUEUE}-def-workflow", concurrency=64)(blocking_steps)
