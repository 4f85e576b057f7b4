"""Measures the exporter against its three baselines, by turns, with 1 KiB messages. Use release builds.

The exporter and its baseline alternate in going first.

    DANUBE_BIN=... DANUBE_LAKEHOUSE_BIN=... PYTHONPATH=../common:../../python/src python benchmark.py
"""

import argparse
import asyncio
import gc
import json
import random
import statistics
import time
from collections.abc import Callable
from typing import Any

import pyarrow
from danube_tasks import Client
from harness import NUMBERS, LakeCase
from pyiceberg.table import Table
from samples import DANUBE, Better, record
from servers import Exporter

WINDOW = 5000
#: The name of each comparison in a report, and that of its baseline.
LABELS = {
    "untyped": ("Export without a schema", "PyIceberg from memory"),
    "typed": ("Export into typed columns", "Python consumer"),
    "publishing": ("Publish during an export", "No export"),
}
WORDS = [random.Random(number).randbytes(3).hex() for number in range(2000)]


def order(number: int) -> dict[str, Any]:
    chance = random.Random(number)
    value = {
        "id": number,
        "total": chance.randrange(10**5) / 100,
        "paid": number % 3 > 0,
        "buyer": {"id": chance.randrange(10**6), "name": chance.choice(WORDS)},
        "lines": [{"sku": chance.choice(WORDS), "count": chance.randrange(9)} for _ in range(3)],
        "note": "",
    }
    return value | {"note": " ".join(chance.choices(WORDS, k=150))[: 1024 - len(json.dumps(value))]}


def schema_of(value: Any) -> dict[str, Any]:
    if isinstance(value, dict):
        return {"type": "object", "properties": {name: schema_of(inner) for name, inner in value.items()}}
    if isinstance(value, list):
        return {"type": "array", "items": schema_of(value[0])}
    return {"type": {bool: "boolean", int: "integer", float: "number", str: "string"}[type(value)]}


class Benchmark(LakeCase):
    """Each measurement returns messages per second."""

    def fill(self, rows: int) -> None:
        self.rows = rows
        self.broker.register_schema("orders", schema_of(order(0)))
        orders = [order(number) for number in range(rows)]
        self.broker.produce(self.create_topic(name="untyped"), orders)
        self.broker.produce(self.create_topic("--schema-subject", "orders", name="typed"), orders, "--schema-subject", "orders")
        # A subscription that never moves keeps the messages for every turn.
        for name in ("untyped", "typed"):
            self.subscribe(name)
        # This warms up the servers, and gives the baselines their table layouts.
        self.export(topics=[self.entry(name, name) for name in ("untyped", "typed")], compaction={})

    def subscribe(self, topic: str) -> str:
        name = f"python{next(NUMBERS)}"
        target = (f"/{self.namespace}/{topic}", "--subscription", name)
        self.broker.ctl_json("topics", "create-subscription", *target, "--start", "earliest")
        self.broker.ctl_json("topics", "set-dispatch-config", *target, "--max-unacked-messages", 2 * WINDOW)
        return name

    def new_exporter(self, topic: str) -> tuple[Exporter, str]:
        name = f"table{next(NUMBERS)}"
        return self.exporter(topics=[self.entry(topic, name)], compaction={}), name

    def table_like(self, name: str) -> Table:
        model = self.table(name)
        return self.catalog.create_table((self.namespace, f"table{next(NUMBERS)}"), model.schema(), partition_spec=model.spec())

    def timed(self, table: str, work: Callable[[], object]) -> float:
        # Garbage collection would take half of the Python consumer's time.
        gc.disable()
        begun = time.perf_counter()
        work()
        elapsed = time.perf_counter() - begun
        gc.enable()
        self.assertEqual(len(self.table(table).scan("error IS NULL", ("offset",)).to_arrow()), self.rows)
        return self.rows / elapsed

    def exported(self, topic: str) -> float:
        """Includes the start of the process and the creation of the table."""
        exporter, table = self.new_exporter(topic)
        return self.timed(table, lambda: exporter.start("--once").finish())

    def appended_from_memory(self) -> float:
        rows, table = self.table("untyped").scan().to_arrow(), self.table_like("untyped")
        return self.timed(table.name()[-1], lambda: table.append(rows))

    def consumed_in_python(self) -> float:
        """It validates nothing, acknowledges a window at a time, and commits once at the end."""
        table, subscription = self.table_like("typed"), self.subscribe("typed")
        schema, envelope = table.schema().as_arrow(), {"producer_name": "p", "publish_time": time.time_ns() // 1000}

        async def consume() -> None:
            parts = []
            async with Client(self.broker.grpc) as client:
                async with client.subscribe(f"/{self.namespace}/typed", subscription, prefetch=2 * WINDOW) as consumer:
                    for first in range(0, self.rows, WINDOW):
                        messages = [await consumer.receive() for _ in range(min(WINDOW, self.rows - first))]
                        rows = [dict(json.loads(m.payload), topic=m.topic, offset=m.offset, **envelope) for m in messages]
                        parts.append(pyarrow.Table.from_pylist(rows, schema))
                        await asyncio.gather(*(message.ack() for message in messages))
            table.append(pyarrow.concat_tables(parts))

        return self.timed(table.name()[-1], lambda: asyncio.run(consume()))

    def publishing(self, is_exported: bool) -> float:
        """Publishes at full speed to the topic that is being exported."""
        name = f"live{next(NUMBERS)}"
        topic = self.create_topic(name=name)
        exporter, _ = self.new_exporter(name)
        self.publish(1, topic)
        if is_exported:
            exporter.start().wait_until(lambda: exporter.metric("buffered_bytes"))
        report = self.broker.run("bench", "publish", "--topic", topic, "--count", self.rows, "--output", "json")
        if is_exported:
            exporter.stop()
        self.broker.ctl_json("topics", "delete", topic, "--yes")
        return json.loads(report)["messages_per_second"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=200_000)
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--only", choices=["untyped", "typed", "publishing"])
    options, bench = parser.parse_args(), Benchmark()
    comparisons = {
        "untyped": (0.5, lambda: bench.exported("untyped"), bench.appended_from_memory),
        "typed": (5, lambda: bench.exported("typed"), bench.consumed_in_python),
        "publishing": (0.8, lambda: bench.publishing(True), lambda: bench.publishing(False)),
    }
    try:
        bench.setUp()
        bench.fill(options.rows)
        for name in [options.only] if options.only else comparisons:
            target, measure, baseline = comparisons[name]
            turns = []
            for turn in range(options.turns):
                rates = {run: run() for run in ((baseline, measure) if turn % 2 else (measure, baseline))}
                turns.append((rates[measure], rates[baseline]))
            workload, peer = LABELS[name]
            # "No export" is Danube itself, so the report must not rank it as another system.
            better: Better = None if name == "publishing" else "higher"
            for our_rate, their_rate in turns:
                record("Lakehouse export", workload, DANUBE, our_rate, better=better)
                record("Lakehouse export", workload, peer, their_rate, better=better)
            ours, theirs = map(statistics.median, zip(*turns, strict=True))
            ratios = [a / b for a, b in turns]
            spread = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
            print(f"{name}: {ours:,.0f}/s against {theirs:,.0f}/s, ratio {spread}, target {target}", flush=True)
    finally:
        bench.doCleanups()


if __name__ == "__main__":
    main()
