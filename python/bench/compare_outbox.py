"""Benchmarks tasks that are submitted in the application's transaction, on Danube's outbox and on Procrastinate, by turns.

DANUBE_BIN names an optimised binary, and POSTGRES_BIN the directory of PostgreSQL's programs. `cargo xtask compare outbox`
installs what it needs and runs it.

One PostgreSQL server has `fsync` and `synchronous_commit` on, and each turn gets a new database and a new broker. Each system has
one worker process with an empty `async def` handler. Danube also has a relay process, unless the row says otherwise.

A transaction inserts one application row and one task. It is timed with no worker or relay running, in alternation with one that
inserts a second plain row. Latency lasts from the return of the commit to the start of the handler, on an idle system. Its
transactions are timed too, beside the running worker and relay. For live throughput, four connections commit one task at a time.
A backlog is committed at once. Both end when the last handler starts.
A drain moves rows to the broker, with no worker running. A figure is the median of the rounds, with their range.
The systems alternate in going first.
"""

import argparse
import itertools
import os
import random
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import NamedTuple

import psycopg
from outbox import starts
from outbox.system import System
from outbox.with_danube import Danube
from outbox.with_procrastinate import Procrastinate
from postgres import Postgres
from samples import Better, queues_label, record

CONNECTIONS = 4
LIMIT_S = 120
# Pauses of up to the relay's poll interval make commits arrive at every point of it.
PAUSE_S = 0.1
# Latency is measured on queues that are in use.
LATENCY_QUEUES = 20

#: The direction in which each figure is better.
BETTER: dict[str, Better] = {
    "Transaction, ms": "lower",
    "Transaction, % above a second plain row": None,
    "Tasks/s, backlog": "higher",
    "Tasks/s, live": "higher",
    "Commit to handler, ms": "lower",
    "Transaction beside a worker, ms": "lower",
    "Commit to handler with a relay in the process, ms": "lower",
    "Drain, rows/s": "higher",
}

Figures = Iterator[tuple[str, float]]


class Latency(NamedTuple):
    transaction_ms: float
    to_handler_ms: float


def wait(condition: Callable[[], object], interval_s: float) -> None:
    deadline = time.monotonic() + LIMIT_S
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(interval_s)


class Turn:
    """The measurements of one system on one database."""

    def __init__(self, system: System, queues: int, options: argparse.Namespace, numbers: Iterator[int]) -> None:
        self.system, self.queues, self.options, self.numbers = system, queues, options, numbers

    def take(self, count: int) -> list[int]:
        return list(itertools.islice(self.numbers, count))

    def submit(self, connection: psycopg.Connection, number: int, queues: int | None = None) -> None:
        connection.execute("INSERT INTO orders (number) VALUES (%s)", [number])
        self.system.submit(connection, f"q{number % (queues or self.queues)}", number)

    def last_start(self, numbers: list[int]) -> float:
        """Waits until these tasks have started."""
        times = starts.starts()
        for number in numbers:
            wait(lambda number=number: times[number], 0.02)
        return max(times[number] for number in numbers)

    def transactions(self) -> Figures:
        def plain(connection: psycopg.Connection, number: int) -> None:
            connection.execute("INSERT INTO orders (number) VALUES (%s)", [number])
            connection.execute("INSERT INTO notes (number) VALUES (%s)", [number])

        connection = self.system.connection
        samples: dict[Callable[[psycopg.Connection, int], None], list[float]] = {plain: [], self.submit: []}
        for number in self.take(self.options.transactions):
            for body, durations in samples.items():
                began = time.perf_counter()
                with connection.transaction():
                    body(connection, number)
                durations.append(time.perf_counter() - began)
        connection.execute(f"TRUNCATE {self.system.table} CASCADE")
        without_task, with_task = map(statistics.median, samples.values())
        yield "Transaction, ms", 1000 * with_task
        yield "Transaction, % above a second plain row", 100 * (with_task / without_task - 1)

    def backlog(self, count: int) -> float:
        """Returns the tasks per second."""
        connection, numbers = self.system.connection, self.take(count)
        with connection.transaction():
            for number in numbers:
                self.submit(connection, number)
            # Autovacuum would gather the planner's statistics only after the measurement.
            connection.execute(f"ANALYZE {self.system.table}")
        began = time.monotonic()
        return count / (self.last_start(numbers) - began)

    def live(self) -> float:
        """Returns the tasks per second."""

        def commit_each(numbers: list[int]) -> None:
            with psycopg.connect(self.system.url, autocommit=True) as connection:
                for number in numbers:
                    with connection.transaction():
                        self.submit(connection, number)

        numbers = self.take(self.options.live)
        began = time.monotonic()
        with ThreadPoolExecutor(CONNECTIONS) as threads:
            list(threads.map(commit_each, [numbers[first::CONNECTIONS] for first in range(CONNECTIONS)]))
        return len(numbers) / (self.last_start(numbers) - began)

    def latency(self) -> Latency:
        connection, samples = self.system.connection, []
        transactions = []
        for number in self.take(self.options.samples):
            time.sleep(random.uniform(0, PAUSE_S))
            began = time.monotonic()
            with connection.transaction():
                self.submit(connection, number, min(self.queues, LATENCY_QUEUES))
            committed = time.monotonic()
            transactions.append(committed - began)
            samples.append(self.last_start([number]) - committed)
        return Latency(1000 * statistics.median(transactions), 1000 * statistics.median(samples))

    def tasks(self) -> Figures:
        # Waits for the worker, and creates the queues.
        self.backlog(self.queues)
        yield "Tasks/s, backlog", self.backlog(self.options.backlog)
        yield "Tasks/s, live", self.live()
        latency = self.latency()
        yield "Commit to handler, ms", latency.to_handler_ms
        yield "Transaction beside a worker, ms", latency.transaction_ms

    def drain(self, rows: int) -> float:
        """Returns the rows per second."""
        connection = self.system.connection
        connection.execute(
            "INSERT INTO danube_outbox (topic, payload, attributes) "
            """SELECT '/default/q' || mod(n, %s), convert_to(n::text, 'UTF8'), '{"content-type": "application/json"}' """
            "FROM generate_series(1, %s) n",
            [self.queues, rows],
        )
        began = time.monotonic()
        # From the newest row, so that the check does not scan the deleted ones.
        wait(lambda: not connection.execute("SELECT id FROM danube_outbox ORDER BY id DESC LIMIT 1").fetchone(), 0.05)
        return rows / (time.monotonic() - began)

    def figures(self) -> Figures:
        system = self.system
        yield from self.transactions()
        with ExitStack() as workers:
            for _ in range(self.options.workers):
                workers.enter_context(system.worker())
            if not isinstance(system, Danube):
                yield from self.tasks()
                return
            with system.relay():
                yield from self.tasks()
            with system.relay_in_process():
                self.backlog(self.queues)
                yield "Commit to handler with a relay in the process, ms", self.latency().to_handler_ms
        with system.relay():
            self.drain(self.queues)
            yield "Drain, rows/s", self.drain(self.options.rows)


def summary(values: list[float]) -> str:
    if not values:
        return ""
    shown = (min(values), statistics.median(values), max(values))
    low, middle, high = (f"{value:,.0f}" if value >= 100 else f"{value:.3g}" for value in shown)
    return middle if low == high else f"{middle} ({low} to {high})"


def compare(server: Postgres, queues: int, options: argparse.Namespace, numbers: Iterator[int]) -> None:
    systems = (Danube, Procrastinate)
    figures: dict[str, dict[type[System], list[float]]] = defaultdict(lambda: defaultdict(list))
    began = time.monotonic()
    for round_index in range(options.rounds):
        for system in reversed(systems) if round_index % 2 else systems:
            database = server.create_database()
            with ExitStack() as stack:
                turn = Turn(system(stack, server.url(database)), queues, options, numbers)
                for name, value in turn.figures():
                    figures[name][system].append(value)
                    record("The outbox", f"{name}, {queues_label(queues)}", system.__name__, value, "", BETTER[name])
            # Otherwise autovacuum would clean it during the next turn.
            server.drop_database(database)
    print(f"\nQueues: {queues:,} (measured in {time.monotonic() - began:.0f} s)\n")
    print("| | Danube | Procrastinate |\n|---|---|---|")
    for name, row in figures.items():
        print(f"| {name} | {' | '.join(summary(row[system]) for system in systems)} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--rounds", type=int, default=3)
    add("--queues", type=int, nargs="+", default=[1, 1_000])
    add("--workers", type=int, default=1, help="the worker processes of each system")
    add("--transactions", type=int, default=500, help="the transactions that are timed")
    add("--backlog", type=int, default=3_000, help="the tasks of a backlog")
    add("--live", type=int, default=1_500, help="the tasks of live throughput")
    add("--samples", type=int, default=40, help="the tasks of latency")
    add("--rows", type=int, default=100_000, help="the rows of a drain")
    options = parser.parse_args()
    with tempfile.NamedTemporaryFile() as shared, Postgres(fsync="on", synchronous_commit="on", shared_buffers="256MB") as server:
        # The file is sparse, and has room for more tasks than a run can finish.
        shared.truncate(1 << 30)
        os.environ[starts.VARIABLE] = shared.name
        numbers = itertools.count()
        for queues in options.queues:
            compare(server, queues, options, numbers)


if __name__ == "__main__":
    main()
