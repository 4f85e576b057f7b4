"""Evolves random schemas while producers and consumers of both packages run. DANUBE_TEST_SEED repeats a run."""

import argparse
import asyncio
import os
import random
import sys
import tempfile
from collections import Counter
from pathlib import Path

from brokers import Broker
from danube_tasks import Client
from lab import PATIENCE_S, ROUNDS

from .checks import Failure, History, violations
from .libraries import both_libraries
from .round import Round

DEFAULT_ROUNDS = 64
#: Each wave has a new broker and new clients.
ROUNDS_PER_WAVE = 64
VIOLATIONS_SHOWN = 2


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="schemas", description=__doc__)
    parser.add_argument("--seed", default=os.environ.get("DANUBE_TEST_SEED") or str(random.getrandbits(32)))
    parser.add_argument("--rounds", type=int, default=ROUNDS or DEFAULT_ROUNDS)
    parser.add_argument("--first", type=int, default=0, help="the number of the first round")
    parser.add_argument("--keep-going", action="store_true", help="begin further rounds after a violation")
    return parser.parse_args()


class Run:
    def __init__(self, options: argparse.Namespace) -> None:
        self.counts: Counter[str] = Counter()
        #: The number of rounds that have failed each check.
        self.failures: Counter[str] = Counter()
        self._options = options

    def play(self) -> None:
        end = self._options.first + self._options.rounds
        for first in range(self._options.first, end, ROUNDS_PER_WAVE):
            if not self._goes_on():
                return
            with Broker() as broker, tempfile.TemporaryDirectory() as home:
                asyncio.run(self._play_wave(broker, Path(home), range(first, min(first + ROUNDS_PER_WAVE, end))))
            print(f"{self.counts['rounds']} rounds", flush=True)

    def _goes_on(self) -> bool:
        return self._options.keep_going or not self.failures

    async def _play_wave(self, broker: Broker, home: Path, numbers: range) -> None:
        async with Client(broker.url, timeout=PATIENCE_S) as client, both_libraries(broker, client, home) as libraries:
            for number in numbers:
                if self._goes_on():
                    await self._play_round(number, Round(number, self._options.seed, broker, client, libraries))

    async def _play_round(self, number: int, played: Round) -> None:
        found: dict[str, list[str]] = {}
        try:
            await played.play()
        except AssertionError as error:
            found["stopped"] = ["\n".join([str(error), *getattr(error, "__notes__", [])])]
        found |= violations(played.history)
        self.counts.update(played.counts)
        self.counts.update(["rounds", f"rounds: {played.schema_type} {played.history.mode}"])
        self._count(played.history)
        self.failures.update(found.keys())
        for check, descriptions in found.items():
            print(f"round {number}: {check} ({len(descriptions)}):", *descriptions[:VIOLATIONS_SHOWN], sep="\n  ")
        if found:
            for version, schema in played.history.versions.items():
                print(f"  version {version}: {schema.definition()}", flush=True)

    def _count(self, history: History) -> None:
        self.counts["messages"] += len(history.published)
        for received in history.received:
            writer = history.published[received.offset].version
            if received.version in (None, writer):
                self.counts["reads: by the writer's version"] += 1
            elif history.promises(writer, received.version):
                self.counts["reads: promised"] += 1
            else:
                self.counts[f"reads: not promised, {'refused' if isinstance(received.value, Failure) else 'possible'}"] += 1


def main() -> int:
    options = parse_options()
    print(f"DANUBE_TEST_SEED={options.seed}", flush=True)
    run = Run(options)
    try:
        run.play()
    finally:
        print(*(f"{count:8} {name}" for name, count in sorted(run.counts.items())), sep="\n", flush=True)
    if run.failures:
        print(f"DANUBE_TEST_SEED={options.seed} has failed: {dict(run.failures)}", file=sys.stderr)
        return 1
    return 0


sys.exit(main())
