"""Plays rounds of events on both packages. DANUBE_TEST_SEED repeats their plans, but not their timing."""

import argparse
import asyncio
import logging
import os
import random
import shutil
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from danube_tasks import Client
from lab import PATIENCE_S, ROUNDS, Package

from .checks import violations
from .history import History
from .plan import draw_plan
from .round import Round
from .site import Site

DEFAULT_ROUNDS = 40
#: Each wave has new brokers.
ROUNDS_PER_WAVE = 30
#: Every fifth wave has a standalone broker.
STANDALONE_EVERY = 5
#: Rounds mostly wait, for leases, backoffs and brokers.
AT_A_TIME = 6
VIOLATIONS_SHOWN = 2


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="events", description=__doc__)
    parser.add_argument("--seed", default=os.environ.get("DANUBE_TEST_SEED") or str(random.getrandbits(32)))
    parser.add_argument("--rounds", type=int, default=ROUNDS or DEFAULT_ROUNDS)
    parser.add_argument("--first", type=int, default=0, help="the number of the first round")
    parser.add_argument("--standalone", action="store_true", help="use no cluster")
    parser.add_argument("--keep-going", action="store_true", help="begin further rounds after a violation")
    return parser.parse_args()


class Run:
    def __init__(self, options: argparse.Namespace, directory: Path) -> None:
        self.counts: Counter[str] = Counter()
        #: The number of subscriptions that have failed each check, and of rounds that were stuck.
        self.failures: Counter[str] = Counter()
        self._options = options
        self._directory = directory
        self._packages = {name: Package(name, directory / name) for name in ("python", "typescript")}

    def play(self) -> None:
        began = time.monotonic()
        end = self._options.first + self._options.rounds
        for first in range(self._options.first, end, ROUNDS_PER_WAVE):
            if not self._goes_on():
                return
            wave = first // ROUNDS_PER_WAVE
            directory = self._directory / f"wave-{wave}"
            directory.mkdir()
            is_cluster = not self._options.standalone and (wave + 1) % STANDALONE_EVERY != 0
            with ExitStack() as stack:
                site = Site(stack, directory, is_cluster, self.counts)
                asyncio.run(self._play_wave(site, directory, range(first, min(first + ROUNDS_PER_WAVE, end))))
            print(f"{self.counts['rounds']} rounds in {time.monotonic() - began:.0f} s", flush=True)

    def _goes_on(self) -> bool:
        return self._options.keep_going or not self.failures

    async def _play_wave(self, site: Site, directory: Path, numbers: range) -> None:
        async def play_in_turn(number: int) -> None:
            async with turns:
                if self._goes_on():
                    await self._play_round(number, site, client, directory / f"round-{number}")

        turns = asyncio.Semaphore(AT_A_TIME)
        async with Client(site.brokers[0].url, timeout=PATIENCE_S) as client, asyncio.TaskGroup() as group:
            for number in numbers:
                group.create_task(play_in_turn(number))

    async def _play_round(self, number: int, site: Site, client: Client, directory: Path) -> None:
        dice = random.Random(f"{self._options.seed} {number}")
        played = Round(f"r{number}", draw_plan(number, dice), site, client, directory)
        histories = await played.play(self._packages, dice)
        self.counts.update(played.counts)
        self.counts.update(["rounds", f"rounds on a {played.plan.layout} topic"])
        if played.problem:
            self.failures["stuck"] += 1
            print(f"round {number} is stuck: {played.problem}", flush=True)
        for history in histories:
            self._count(history)
            # A stuck round has not had the time to deliver every event.
            self._check(history, {"missed"} if played.problem else set(), directory)

    def _check(self, history: History, excused: set[str], directory: Path) -> None:
        name = history.subscription.name
        for check, found in violations(history).items():
            if check not in excused:
                self.failures[check] += 1
                shown = "; ".join(found[:VIOLATIONS_SHOWN])
                print(f"{directory.name}, {name}: {check} ({len(found)}): {shown}", flush=True)
                lines = [f"{index} {record}" for index, record in enumerate(history.records)]
                (directory / f"{name}.history").write_text("\n".join([repr(history.subscription), *lines]))

    def _count(self, history: History) -> None:
        subscription = history.subscription
        self.counts[f"subscriptions: {subscription.type}"] += 1
        self.counts["subscriptions: ordered"] += subscription.is_ordered
        self.counts["subscriptions: filtered"] += bool(subscription.kinds)
        self.counts.update(f"consumers: {consumer.package} {consumer.form}" for consumer in subscription.consumers)
        self.counts.update(f"deliveries: {record.fate}" for _, record in history.found("saw"))
        self.counts.update(f"operator: {record.what}" for _, record in history.found("kill", "leave", "seek", "release"))
        self.counts["dead letters"] += len(history.dead_letters)
        self.counts["dead letters replayed"] += len(history.replayed)


def main() -> int:
    options = parse_options()
    logging.getLogger("danube_tasks").setLevel(logging.CRITICAL)
    directory = Path(tempfile.mkdtemp(prefix="danube-events-"))
    print(f"DANUBE_TEST_SEED={options.seed}, with records and logs in {directory}", flush=True)
    run = Run(options, directory)
    try:
        run.play()
    finally:
        print(*(f"{count:8} {name}" for name, count in sorted(run.counts.items())), sep="\n", flush=True)
    if run.failures:
        print(f"DANUBE_TEST_SEED={options.seed} has failed: {dict(run.failures)}. See {directory}", file=sys.stderr)
        return 1
    shutil.rmtree(directory)
    return 0


sys.exit(main())
