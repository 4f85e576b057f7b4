"""Measures a workflow's step against a worker's, by turns in one process. It needs an optimised broker and an idle machine."""

import argparse
import asyncio
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import NamedTuple
from unittest import TestCase

from danube_tasks import Client
from danube_tasks.testing import local_broker
from lab import PATIENCE_S, Lab, Package

HANDLERS = {"python": ("async", "def"), "typescript": ("async",)}
DECORATORS = ("worker", "workflow")
#: The steps of each task, by the number of concurrent tasks.
STEPS = {1: 500, 64: 50}
ORDER = {"id": 4711, "customer": "ada@example.com", "lines": [{"sku": f"sku-{n}", "count": n, "price": 9.99} for n in range(5)]}


class Cost(NamedTuple):
    """Of one step, in microseconds."""

    elapsed: float
    cpu: float


async def take_turn(client: Client, queue: str, tasks: int) -> Cost:
    async def run(steps: int) -> float:
        return await client.result(await client.submit(queue, {"steps": steps, "order": ORDER}), timeout=PATIENCE_S)

    cpu_before = await run(0)
    began = time.perf_counter()
    cpu_after = max(await asyncio.gather(*(run(STEPS[tasks]) for _ in range(tasks))))
    scale = 1e6 / (tasks * STEPS[tasks])
    return Cost(scale * (time.perf_counter() - began), scale * (cpu_after - cpu_before))


async def compare(client: Client, prefix: str, tasks: int, rounds: int) -> str:
    """Returns the medians, and the median of the rounds' ratios. A further round warms up."""
    costs: dict[str, list[Cost]] = {decorator: [] for decorator in DECORATORS}
    for number in range(rounds + 1):
        for decorator in DECORATORS if number % 2 else reversed(DECORATORS):
            costs[decorator].append(await take_turn(client, f"{prefix}-{decorator}", tasks))
    cells = []
    for field in Cost._fields:
        workers, workflows = ([getattr(cost, field) for cost in costs[decorator][1:]] for decorator in DECORATORS)
        ratio = median(workflow / worker for worker, workflow in zip(workers, workflows, strict=True))
        cells += [f"{median(workers):.0f}", f"{median(workflows):.0f}", f"{ratio:.2f}"]
    return " | ".join(cells)


async def main(home: Path, rounds: int) -> None:
    print("| Handler | Tasks at once | Worker, µs per step | Workflow | Ratio | Worker, CPU µs | Workflow | Ratio |")
    print("|" + 8 * "---|")
    async with local_broker() as broker, Client(broker.url, timeout=PATIENCE_S) as client:
        for name, handlers in HANDLERS.items():
            lab = Lab(TestCase(), name, Package(name, home / name), broker, client)
            async with lab.stack:
                await lab.worker("step_cost")
                for handler in handlers:
                    for tasks in STEPS:
                        cells = await compare(client, f"{lab.queue}-{handler}", tasks, rounds)
                        print(f"| {name}, {handler} | {tasks} | {cells} |", flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=10)
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(main(Path(directory), parser.parse_args().rounds))
