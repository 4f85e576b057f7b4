"""Plays generated cases on each library, prints the counts, and fails with a small example if a workflow breaks a guarantee."""

import argparse
import asyncio
import logging
import os
import random
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import NamedTuple

from .cases import FAMILIES, STRICT_FAMILIES, Case, generate
from .libraries import DECORATORS, LIBRARIES
from .oracle import REPEATED, SKIPPED, WRONG_VALUE
from .play import BEFORE_THE_ACK, HELD, Library, Played, Player, shrink
from .strict import FAULTS_WITHOUT_STRICT


class Cases(NamedTuple):
    long_form: int
    short_form: int


CASES = {
    "unchanged": Cases(1_500, 30),
    "unordered sets": Cases(1_000, 20),
    "own names": Cases(1_500, 30),
    "repeated names": Cases(1_500, 30),
    "harmless edits": Cases(1_500, 30),
    "nested branches": Cases(1_000, 20),
    "patches": Cases(1_000, 10),
    "patch crash points": Cases(100, 0),
    "steps and tasks": Cases(500, 8),
    "strict unchanged": Cases(500, 8),
    "strict edits": Cases(1_500, 25),
    "strict crash points": Cases(100, 1),
    "strict harmless edits": Cases(1_500, 0),
    "strict takeovers": Cases(200, 6),
    "strict closures": Cases(300, 6),
}
# A handler with branches pauses before it parks.
AT_A_TIME = 96
# Under `worker`, this many tasks with unordered sets or random edits are certain to show the faults.
TASKS_FOR_FAULTS = 100


async def play_all(cases: list[Case], library: Library, decorator: str, omits_strict: bool) -> list[Played]:
    turns = asyncio.Semaphore(AT_A_TIME)

    async def play(case: Case) -> Played:
        async with turns:
            return await Player(case, library, decorator, omits_strict).play()

    async def play_variants(case: Case) -> list[Played]:
        """Plays a case once, or once for each point at which its worker can first crash."""
        if not case.family.endswith("crash points"):
            return [await play(case)]
        whole = await play(replace(case, first_crash=BEFORE_THE_ACK))
        return [whole, *await asyncio.gather(*(play(replace(case, first_crash=point)) for point in range(whole.points)))]

    return [played for variants in await asyncio.gather(*map(play_variants, cases)) for played in variants]


def summary(results: list[Played]) -> str:
    counts = Counter(kind for played in results for kind in played.findings)
    for played in results:
        if played.findings.keys() & {REPEATED, SKIPPED}:
            counts["an effect twice or skipped"] += 1
        if "rename_and_move" in played.case.edits:
            counts["renamed and moved"] += 1
        if played.case.family.endswith("harmless edits") and HELD in played.findings:
            counts.update(f"held after {kind}" for kind in played.case.edits)
    deliveries = sum(len(played.story) for played in results)
    return f"{len(results)} tasks, {deliveries} deliveries" + "".join(f"\n{n:8} {kind}" for kind, n in sorted(counts.items()))


async def check(name: str, library: Library, decorator: str, options: argparse.Namespace) -> bool:
    # A strict step needs a workflow.
    families = [family for family in options.family or FAMILIES if decorator == "workflow" or family not in STRICT_FAMILIES]
    cases: list[Case] = []
    for family in families:
        count = CASES[family].short_form if options.short else round(CASES[family].long_form * options.percent / 100)
        seeds = options.case or [f"{options.seed}.{number}" for number in range(count)]
        cases += [generate(family, seed) for seed in seeds]
    results = await play_all(cases, library, decorator, options.without_strict)
    for family in families:
        of_family = [played for played in results if played.case.family == family]
        print(f"{name}, {decorator}, {family}: {summary(of_family)}", flush=True)
    if decorator == "worker":
        return finds_faults(results)
    if options.without_strict:
        return finds_faults_without_strict(results)
    failed = sorted((played for played in results if played.violations), key=lambda played: len(str(played)))
    for played in failed:
        print(f"FAILED: --library {name} --family '{played.case.family}' --case {played.case.seed}", sorted(played.violations))
    for played in failed[: options.examples]:
        print(f"\n{played.case.seed}, {played if options.no_shrink else await shrink(played, library)}", flush=True)
    return not failed


def finds_faults(results: list[Played]) -> bool:
    """A worker has no safeguards, so a test that finds nothing there is broken."""
    found = {kind for played in results for kind in played.findings}
    at_risk = sum(played.case.family in ("unordered sets", "own names") for played in results)
    if HELD in found:
        print("FAILED: a worker has held a task")
        return False
    if at_risk >= TASKS_FOR_FAULTS and (missing := {REPEATED, WRONG_VALUE} - found):
        print(f"FAILED: under a worker, the test did not find {sorted(missing)}")
        return False
    return True


def finds_faults_without_strict(results: list[Played]) -> bool:
    """Ordinary steps lack the guarantees of strict ones, so each check of those must fail."""
    missing = FAULTS_WITHOUT_STRICT - {kind for played in results for kind in played.violations}
    if missing:
        print(f"FAILED: without the option `strict`, the test did not find {sorted(missing)}")
    return not missing


async def main(options: argparse.Namespace) -> bool:
    logging.disable()
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(AT_A_TIME))
    print(f"DANUBE_TEST_SEED={options.seed}", flush=True)
    passed = []
    for name in options.library or LIBRARIES:
        async with LIBRARIES[name]() as library:
            passed += [await check(name, library, decorator, options) for decorator in options.decorator or DECORATORS]
    return all(passed)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m replays", description=__doc__)
    parser.add_argument("--seed", default=os.environ.get("DANUBE_TEST_SEED") or random.randrange(1 << 32))
    parser.add_argument("--percent", type=float, default=100, help="of the long form's cases")
    parser.add_argument("--short", action="store_true", help="plays the cases of the short form")
    parser.add_argument("--library", action="append", choices=list(LIBRARIES))
    parser.add_argument("--decorator", action="append", choices=DECORATORS)
    parser.add_argument("--family", action="append", choices=FAMILIES)
    parser.add_argument("--without-strict", action="store_true", help="omits the option, and expects its guarantees to break")
    parser.add_argument("--case", action="append", help="plays only the case with this seed")
    parser.add_argument("--examples", type=int, default=1, help="the failures to shorten and print for each library")
    parser.add_argument("--no-shrink", action="store_true", help="prints them as they were generated")
    return parser.parse_args()


sys.exit(0 if asyncio.run(main(parse_options())) else 1)
