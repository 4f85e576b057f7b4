"""Measures a message of an old session against one of a new session, by turns. It needs an optimised broker and an idle machine.

A link is one task of a session. Its log grows until it continues, so a message's cost can depend on its place in the link.
Both sessions therefore begin a turn at a link's second message, play whole cycles, and are compared at the same places.
"""

import argparse
import os
import select
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import mean, median, quantiles
from typing import NamedTuple, TextIO

from brokers import Broker, Process
from danube_tasks import SyncClient, named
from lab import PATIENCE_S, Package
from usage import cpu_seconds

HANDLERS = ("python-async", "python-def", "typescript-async")
TEXT = 4 * "Where is my order 4711? "
PARK_POLL_S = 0.01
TURN_MESSAGES_MIN = 14
#: The parts of a turn that are compared, by the numbers of the new session's messages. A turn begins with message 2.
WINDOWS = {"10": slice(8, 9), "6 to 15": slice(4, 14), "Whole links": slice(None)}


class Cost(NamedTuple):
    """Of one message, in seconds."""

    elapsed: float
    worker_cpu: float
    broker_cpu: float


@dataclass
class Setup:
    broker: Broker
    worker: Process
    client: SyncClient
    queue: str
    arrivals: TextIO


class Session:
    def __init__(self, setup: Setup, name: str) -> None:
        self.setup = setup
        self.name = named(setup.queue, name)
        self.messages = 0
        self.link = ""
        self.send()

    def send(self) -> float:
        """Returns the seconds from the call of `signal` until the step after the handler's wait has begun."""
        self.messages += 1
        began_ns = time.monotonic_ns()
        self.setup.client.signal(self.name, "message", f"{self.messages} {TEXT}", start=[])
        readable, _, _ = select.select([self.setup.arrivals], [], [], PATIENCE_S)
        assert readable, f"message {self.messages} has not arrived:\n{self.setup.worker.output()}"
        self.link, arrived_ns = self.setup.arrivals.readline().split()
        return (int(arrived_ns) - began_ns) / 1e9

    def send_when_parked(self) -> float:
        time.sleep(PARK_POLL_S)
        while self.setup.client.get(self.name).state != "parked":
            time.sleep(PARK_POLL_S)
        return self.send()

    def play_cycle(self, pause_s: float) -> list[Cost]:
        """Ends with the successor's first message. The pause after a message counts only for its CPU time."""
        costs = []
        link = self.link
        while self.link == link:
            worker_cpu = cpu_seconds(self.setup.worker)
            broker_cpu = cpu_seconds(self.setup.broker)
            elapsed = self.send()
            time.sleep(pause_s)
            costs.append(Cost(elapsed, cpu_seconds(self.setup.worker) - worker_cpu, cpu_seconds(self.setup.broker) - broker_cpu))
        return costs

    def take_turn(self, pause_s: float) -> list[Cost]:
        costs: list[Cost] = []
        while len(costs) < TURN_MESSAGES_MIN:
            costs += self.play_cycle(pause_s)
        return costs

    def end(self) -> None:
        self.setup.client.signal(self.name, "message", None)
        self.setup.client.result(self.name, timeout=PATIENCE_S)


@contextmanager
def running(handler: str) -> Iterator[Setup]:
    language, kind = handler.split("-")
    with tempfile.TemporaryDirectory() as directory, Broker() as broker, Process() as worker:
        package = Package(language, Path(directory))
        os.mkfifo(package.home / "arrivals")
        variables = {"DANUBE_SERVICE_ADDR": broker.url, "DANUBE_HTTP_ADDR": broker.http_url}
        variables |= {"QUEUE": "/default/chat", "RUN_DIRECTORY": directory}
        module = package.home / f"session_cost{package.extension}"
        worker.spawn([package.interpreter, *package.command, "worker", module], {**os.environ, **variables})
        # Opening it only for reading would block until the worker has opened it.
        with open(os.open(package.home / "arrivals", os.O_RDWR)) as arrivals, SyncClient(broker.url) as client:
            worker.wait_until(lambda: "started on" in worker.output())
            yield Setup(broker, worker, client, f"/default/chat-{kind}", arrivals)


def window_means(turns: list[list[Cost]], window: slice, field: str) -> list[float]:
    return [mean(getattr(cost, field) for cost in turn[window]) for turn in turns]


def print_costs(new_turns: list[list[Cost]], old_turns: list[list[Cost]]) -> None:
    """Prints the medians of the rounds, and the median of their ratios."""
    print("| Messages | New, ms | Old | Ratio | Worker's CPU ms | Old | Ratio | Broker's CPU ms | Old | Ratio |")
    print("|" + 10 * "---|")
    for title, window in WINDOWS.items():
        cells = []
        for field in Cost._fields:
            new = window_means(new_turns, window, field)
            old = window_means(old_turns, window, field)
            ratio = median(late / early for early, late in zip(new, old, strict=True))
            cells += [1000 * median(new), 1000 * median(old), ratio]
        print(f"| {title} |", *(f"{cell:.2f} |" for cell in cells))


def print_latencies(title: str, latencies: list[float]) -> None:
    p99 = quantiles(latencies, n=100, method="inclusive")[-1]
    print(f"Signal to handler, {title}: median {1000 * median(latencies):.2f} ms, p99 {1000 * p99:.2f} ms of {len(latencies)}")


def measure(setup: Setup, options: argparse.Namespace) -> None:
    old = Session(setup, "old")
    ageing: list[Cost] = []
    while old.messages < options.age:
        ageing += old.play_cycle(0)
    new_turns, old_turns = [], []
    for number in range(options.rounds):
        new = Session(setup, f"new {number}")
        new_turns.append(new.take_turn(options.pause_ms / 1000))
        new.end()
        old_turns.append(old.take_turn(options.pause_ms / 1000))
    print(f"The old session's messages are {len(ageing) + 2} to {old.messages}.\n")
    print_costs(new_turns, old_turns)
    places = [median(cost.elapsed for cost in costs) for costs in zip(*old_turns, strict=False)]
    print("\nMilliseconds by place in an old turn:", *(f"{1000 * elapsed:.1f}" for elapsed in places))
    print_latencies("back to back", [cost.elapsed for cost in ageing])
    print_latencies(f"{options.pause_ms} ms apart", [cost.elapsed for turn in old_turns for cost in turn])
    if options.parked:
        print_latencies("parked", [old.send_when_parked() for _ in range(options.parked)])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--handlers", nargs="+", choices=HANDLERS, default=HANDLERS)
    parser.add_argument("--age", type=int, default=10_000, help="the messages that the old session has had")
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--pause-ms", type=int, default=20, help="the pause after each compared message")
    parser.add_argument("--parked", type=int, default=200, help="further messages, each sent once the task is parked")
    options = parser.parse_args()
    for handler in options.handlers:
        print(f"\n## {handler}\n", flush=True)
        with running(handler) as setup:
            measure(setup, options)


if __name__ == "__main__":
    main()
