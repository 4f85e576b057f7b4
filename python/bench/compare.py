"""Benchmarks a no-op task with a stored result on Danube and on Celery with Redis, by turns.

`cargo xtask compare python` installs what it needs and runs it. DANUBE_BIN names an optimised binary.

Each system has one server, one worker with a plain `def` handler, and one process with its blocking client. For throughput, the
client's threads each submit their part of a batch round-robin over the queues, fetch and check every result, and repeat. For
latency, one thread submits a task and waits for its result, also round-robin. The systems alternate in going first. Both servers
sync every write before they respond. Celery acknowledges a task before it runs, so a crash of its worker loses the task.

With `--concurrency N`, a worker is one process with N threads. With `--processes N`, it is a supervisor and N child processes
that run one task at a time. Each system prefetches as it does by default: Danube nothing, Celery four tasks per thread or child.
"""

import argparse
import os
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from celery_app import create_app
from danube_tasks import SyncClient
from danube_tasks.testing import sync_local_broker
from samples import queues_label, record

TIMEOUT_S = 120
TABLE = "Python tasks"


@dataclass
class System:
    name: str
    # Submits a task for each number, and then fetches their results, which are the numbers.
    run_batch: Callable[[range], list[int]]


@contextmanager
def process(*command: str) -> Iterator[None]:
    child = subprocess.Popen(command, cwd=Path(__file__).parent, stdout=subprocess.DEVNULL, start_new_session=True)
    try:
        yield
    finally:
        os.killpg(child.pid, signal.SIGKILL)
        child.wait()


@contextmanager
def danube(queues: int, concurrency: int, processes: int | None) -> Iterator[System]:
    with sync_local_broker() as broker, SyncClient(broker.url, timeout=TIMEOUT_S) as client:

        def run_batch(numbers: range) -> list[int]:
            tasks = [client.submit(f"q{number % queues}", number) for number in numbers]
            return [client.result(task, timeout=TIMEOUT_S) for task in tasks]

        slots = f"--processes={processes}" if processes else f"--concurrency={concurrency}"
        options = ("--url", broker.url, slots, "--log-level", "warning")
        with process(sys.executable, "-m", "danube_tasks", "worker", "danube_app", *options):
            yield System("Danube", run_batch)


@contextmanager
def celery(queues: int, concurrency: int, processes: int | None) -> Iterator[System]:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    url = f"redis://127.0.0.1:{port}"
    app = create_app(url)
    noop = app.tasks["noop"]

    def run_batch(numbers: range) -> list[int]:
        results = [noop.apply_async((number,), queue=f"q{number % queues}") for number in numbers]
        return [result.get(timeout=TIMEOUT_S) for result in results]

    names = ",".join(f"q{number}" for number in range(queues))
    if processes:
        options = ["--pool=prefork", f"--concurrency={processes}"]
    else:
        options = ["--pool=threads", f"--concurrency={concurrency}"]
    persistence = ("--appendonly", "yes", "--appendfsync", "always", "--save", "", "--auto-aof-rewrite-percentage", "0")
    with (
        tempfile.TemporaryDirectory() as home,
        process("redis-server", "--bind", "127.0.0.1", "--port", str(port), "--dir", home, *persistence),
    ):
        app.connection().ensure_connection(max_retries=100, interval_start=0.1, interval_step=0).close()
        with process(sys.executable, "-W", "ignore", "celery_app.py", url, "-Q", names, *options):
            yield System("Celery", run_batch)


def throughput(system: System, threads: ThreadPoolExecutor, clients: int, batch: int, seconds: float) -> float:
    began, count = time.perf_counter(), 0
    while not count or time.perf_counter() - began < seconds:
        parts = [range(first, count + batch, clients) for first in range(count, count + clients)]
        assert list(threads.map(system.run_batch, parts)) == list(map(list, parts))
        count += batch
    return count / (time.perf_counter() - began)


def latencies_ms(system: System, queues: int, seconds: float, samples_min: int) -> list[float]:
    samples: list[float] = []
    end = time.perf_counter() + seconds
    while (began := time.perf_counter()) < end or len(samples) < samples_min:
        number = len(samples) % queues
        assert system.run_batch(range(number, number + 1)) == [number]
        samples.append(1000 * (time.perf_counter() - began))
    return samples


def compare(queues: int, options: argparse.Namespace) -> None:
    shape = (queues, options.concurrency, options.processes)
    slots = f"{options.processes} processes" if options.processes else f"{options.concurrency} threads"
    label = f"Python, {slots}, {queues_label(queues)}"
    with danube(*shape) as ours, celery(*shape) as theirs, ThreadPoolExecutor(options.clients) as threads:
        rates: dict[str, list[float]] = {ours.name: [], theirs.name: []}
        samples: dict[str, list[float]] = {ours.name: [], theirs.name: []}
        for system in (ours, theirs):
            throughput(system, threads, options.clients, max(queues, options.batch), 0)
        for round_index in range(options.rounds):
            for system in (theirs, ours) if round_index % 2 else (ours, theirs):
                rate = throughput(system, threads, options.clients, options.batch, options.seconds)
                latencies = latencies_ms(system, queues, options.seconds, options.samples)
                rates[system.name].append(rate)
                samples[system.name] += latencies
                percentiles = statistics.quantiles(latencies, n=100, method="inclusive")
                record(TABLE, f"{label}: tasks", system.name, rate)
                record(TABLE, f"{label}: submit to result, p50", system.name, percentiles[49], " ms", "lower")
                record(TABLE, f"{label}: submit to result, p99", system.name, percentiles[98], " ms", "lower")
    for name, measured in rates.items():
        percentiles = statistics.quantiles(samples[name], n=100, method="inclusive")
        summary = f"{statistics.median(measured):6.0f} tasks/s ({min(measured):.0f} to {max(measured):.0f})"
        print(f"{queues:5} queue(s)  {name}  {summary}  latency p50 {percentiles[49]:.2f} ms, p99 {percentiles[98]:.2f} ms")
    ratio = statistics.median(rates[ours.name]) / statistics.median(rates[theirs.name])
    print(f"{queues:5} queue(s)  Danube has {ratio:.1f} times Celery's throughput", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--queues", type=int, nargs="+", default=[1, 1_000])
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--seconds", type=float, default=2, help="the minimum length of a measurement")
    parser.add_argument("--samples", type=int, default=1_000, help="the minimum number of tasks in a latency measurement")
    parser.add_argument("--batch", type=int, default=400)
    parser.add_argument("--clients", type=int, default=8, help="the client's threads in a throughput measurement")
    slots = parser.add_mutually_exclusive_group()
    slots.add_argument("--concurrency", type=int, default=16, metavar="N", help="run the handlers in N threads")
    slots.add_argument("--processes", type=int, metavar="N", help="run the handlers in N child processes")
    options = parser.parse_args()
    for queues in options.queues:
        compare(queues, options)


if __name__ == "__main__":
    main()
