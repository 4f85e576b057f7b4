"""Benchmarks durable steps and live output on Danube and on other systems, by turns.

Steps run on DBOS with PostgreSQL, Restate, and Temporal's development server. Output runs on Redis Streams behind a Node.js
relay, the reference server of Durable Streams, and DBOS. A system that is not installed is left out. DANUBE_BIN names an
optimised binary. `cargo xtask compare steps` installs the others and runs this script, which then fails if one cannot run.

Each system has one server, one worker process with `async def` handlers, and one client process. All sync to disk before they
confirm, listen on loopback, and have their telemetry off. Restate's check for updates has no switch, so Restate runs only if
`unshare` can give the benchmark a network of its own. The modules `steps/with_*.py` say how each system is used.

A step's time is that from its start to the next step's. A delivery is a run of a handler from the top. A resume lasts from the
signal to the result; for DBOS only the replay counts. All systems batch tokens as Danube does, in at most one write every 50 ms,
and readers get server-sent events unless the row says otherwise. A figure is the median of the rounds, with their range.
Each round begins with the next system.
"""

import argparse
import asyncio
import gc
import importlib
import os
import platform
import resource
import statistics
import sys
import time
from collections import defaultdict, deque
from collections.abc import Collection
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, NamedTuple

from samples import DANUBE, VARIABLE, record
from steps.processes import Missing, isolate, prepare_environment
from steps.workloads import BETTER, OUTPUT, STEPS, TASK_COUNTS, Workload


class System(NamedTuple):
    label: str
    module: str
    workloads: Collection[str]
    arguments: dict[str, Any]


def systems(options: argparse.Namespace) -> dict[str, System]:
    client_workloads = [name for name in OUTPUT if name != "capacity"]
    return {
        "danube": System("Danube", "danube", [*STEPS, *OUTPUT], {}),
        "danube-queues": System(f"Danube, {options.queues:,} queues", "danube", ["concurrent"], {"queues": options.queues}),
        "danube-client": System("Danube, client.output", "danube", client_workloads, {"reads_events": False}),
        "dbos": System("DBOS on PostgreSQL (no SSE)", "dbos", [*STEPS, *OUTPUT], {}),
        "restate": System("Restate", "restate", STEPS, {}),
        "temporal": System("Temporal, development server", "temporal", STEPS, {}),
        "redis": System("Redis Streams", "redis", OUTPUT, {}),
        "durable-streams": System("Durable Streams server", "durable_streams", OUTPUT, {"node_modules": options.node_modules}),
    }


def shown(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 or value == int(value) else f"{value:.3g}"


def summary(values: list[float]) -> str:
    spread = f" ({shown(min(values))} to {shown(max(values))})" if min(values) < max(values) else ""
    return shown(statistics.median(values)) + spread


def print_table(title: str, figures: dict[str, dict[str, list[float]]]) -> None:
    columns = list(dict.fromkeys(column for row in figures.values() for column in row))
    rows = [["System", *columns]]
    rows += [[label, *(summary(row[column]) if row else "failed" for column in columns)] for label, row in figures.items()]
    widths = [max(map(len, cells)) for cells in zip(*rows, strict=True)]
    rows.insert(1, ["-" * width for width in widths])
    print(f"\n{title}\n")
    for cells in rows:
        print(f"| {' | '.join(map(str.ljust, cells, widths))} |", flush=True)


def record_figure(workload: Workload, label: str, column: str, value: float) -> None:
    """Gives each variant of Danube a row, so that it does not count as another system."""
    table = "Durable steps" if workload in STEPS.values() else "Live output"
    system = DANUBE if label.startswith(DANUBE) else label
    row = f"{workload.label}{label.removeprefix(system)} ({column})"
    record(table, row, system, value, "", BETTER[column])


async def measure(workload: Workload, running: dict[str, Any], options: argparse.Namespace) -> list[str]:
    """Gives the systems turns until all are done, and prints the table. Returns the labels of those that have failed."""
    turns = {label: workload.turns(system, options) for label, system in running.items()}
    figures: dict[str, dict[str, list[float]]] = {label: defaultdict(list) for label in running}
    began = time.monotonic()
    order = deque(turns)
    while turns:
        for label in [label for label in order if label in turns]:
            try:
                async with asyncio.timeout(options.limit):
                    for column, value in (await anext(turns[label])).items():
                        figures[label][column].append(value)
                        record_figure(workload, label, column, value)
            except StopAsyncIteration:
                del turns[label]
            except Exception as error:
                print(f"{label} has failed, and may have disturbed the others: {error!r}", file=sys.stderr)
                figures[label].clear()
                del turns[label]
        order.rotate(-1)
    print_table(f"{workload.title.format(**vars(options))} (measured in {time.monotonic() - began:.0f} s)", figures)
    return [label for label, row in figures.items() if not row]


async def compare(workloads: dict[str, Workload], options: argparse.Namespace) -> bool:
    """Returns whether every measurement has succeeded."""
    chosen = [name for name in workloads if name in options.workloads]
    wanted = [system for name, system in systems(options).items() if name in options.systems]
    stacks: dict[str, AsyncExitStack] = {}
    running: dict[str, Any] = {}
    has_failed = False
    async with AsyncExitStack() as stack:
        for system in wanted:
            if any(name in system.workloads for name in chosen):
                stacks[system.label] = await stack.enter_async_context(AsyncExitStack())
                try:
                    started = importlib.import_module(f"steps.with_{system.module}").running(**system.arguments)
                    running[system.label] = await stacks[system.label].enter_async_context(started)
                except (Missing, ModuleNotFoundError) as missing:
                    print(f"{system.label} is left out: {missing}", flush=True)
                    # A report without this system would compare Danube with a weaker one.
                    if os.environ.get(VARIABLE):
                        has_failed = True
        # Otherwise each collection in a measurement would visit the libraries of all systems.
        gc.freeze()
        for name in chosen:
            if taking_part := {it.label: running[it.label] for it in wanted if it.label in running and name in it.workloads}:
                for label in await measure(workloads[name], taking_part, options):
                    has_failed = True
                    del running[label]
                    await stacks[label].aclose()
    return not has_failed


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--path", action="append", default=[], metavar="FOLDER", help="also look for programs here")
    add("--node-modules", type=Path, default=Path("node_modules"), metavar="FOLDER", help="where npm has put its packages")
    add("--rounds", type=int, default=3)
    add("--seconds", type=float, default=1.5, help="the minimum length of a measurement of throughput or streaming")
    add("--limit", type=float, default=120, help="the seconds after which a turn fails")
    add("--steps", type=int, default=100, help="the steps of `sequential`")
    add("--tasks", type=int, default=64, help="the tasks of `concurrent`")
    add("--queues", type=int, default=1_000, help="the queues of `danube-queues`")
    add("--children", type=int, default=1_000, help="the children of `fan-out`")
    add("--replayed", type=int, default=1_000, help="the steps of `resume`")
    add("--streams", type=int, default=500, help="the tasks of `streaming` and `catch-up`")
    add("--most-streams", type=int, choices=TASK_COUNTS, default=TASK_COUNTS[-1], help="the most tasks that `capacity` tries")
    add("--records", type=int, default=2_000, help="the records of `catch-up`")
    names = list(systems(parser.parse_args([])))
    add("--systems", nargs="+", choices=names, default=names)
    add("--workloads", nargs="+", choices=[*STEPS, *OUTPUT], default=[*STEPS, *OUTPUT])
    return parser.parse_args()


def main() -> None:
    options = parse_options()
    isolate()
    machine = {"x86_64": "x64", "aarch64": "arm64"}.get(platform.machine())
    prepare_environment([*options.path, f"{options.node_modules}/@restatedev/restate-server-linux-{machine}/bin"])
    # Each reader has a connection.
    most_files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(most_files, 16_384), most_files))
    succeeded = [asyncio.run(compare(workloads, options)) for workloads in (STEPS, OUTPUT)]
    sys.exit(0 if all(succeeded) else 1)


if __name__ == "__main__":
    main()
