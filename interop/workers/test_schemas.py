"""A short run of the seeded test of schema changes, and the faults that it must find in a library or in the registry."""

import asyncio
import subprocess
import sys
import unittest
from dataclasses import replace
from pathlib import Path
from typing import Any

from brokers import Broker
from danube_tasks import Client
from lab import PATIENCE_S
from schemas.checks import Failure, History, violations
from schemas.libraries import Consumer, Producer, PythonLibrary
from schemas.round import Round

#: Each mode with Avro twice, and with JSON Schema at both levels.
ROUNDS = 16
#: They are fixed, and the long form looks for new ones.
CASES = ("--seed=1",)


class Schemas(unittest.TestCase):
    def test_each_mode_with_each_schema_type(self) -> None:
        command = [sys.executable, "-m", "schemas", f"--rounds={ROUNDS}", *CASES]
        run = subprocess.run(command, cwd=Path(__file__).parent, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        self.assertEqual(run.returncode, 0, run.stdout)


class IgnoresReaderVersion(PythonLibrary):
    async def start(self, consumer: Consumer) -> None:
        await super().start(replace(consumer, version=None))

    async def receive(self, consumer: Consumer, count: int) -> list[tuple[int, Any]]:
        return await super().receive(replace(consumer, version=None), count)


class RefusesEverything(PythonLibrary):
    async def receive(self, consumer: Consumer, count: int) -> list[tuple[int, Any]]:
        return [(offset, Failure("InvalidPayload", "planted")) for offset, _ in await super().receive(consumer, count)]


class IgnoresPin(PythonLibrary):
    async def publish(self, producer: Producer, value: Any) -> Failure | None:
        return await super().publish(replace(producer, version=">=1", is_restarted=True), value)


class AcceptsEveryChange(Broker):
    def ctl(self, *arguments: object) -> str:
        return super().ctl(*("none" if argument == "backward" else argument for argument in arguments))


class PlantedFaults(unittest.TestCase):
    def failed_checks(self, number: int, library: type[PythonLibrary], broker_type: type[Broker] = Broker) -> set[str]:
        async def play(broker: Broker) -> History:
            async with Client(broker.url, timeout=PATIENCE_S) as client:
                played = Round(number, "1", broker, client, [library(broker.url, client)])
                await played.play()
            return played.history

        with broker_type() as broker:
            return set(violations(asyncio.run(play(broker))))

    def test_a_reader_that_ignores_its_version(self) -> None:
        self.assertEqual(self.failed_checks(0, IgnoresReaderVersion), {"wrong_value", "missed_mismatch"})

    def test_a_reader_that_refuses_what_it_can_read(self) -> None:
        self.assertEqual(self.failed_checks(0, RefusesEverything), {"unreadable"})

    def test_a_producer_that_ignores_its_version(self) -> None:
        self.assertEqual(self.failed_checks(4, IgnoresPin), {"stored"})

    def test_a_registry_that_accepts_every_change(self) -> None:
        self.assertEqual(self.failed_checks(0, PythonLibrary, AcceptsEveryChange), {"unsound"})
