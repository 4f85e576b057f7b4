"""Plays generated cases on each library, prints the counts, and fails with a small example if a workflow breaks a guarantee."""

import argparse
import asyncio
import logging
import os
import random
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from .cases import FAMILIES, Case, generate
from .libraries import DECORATORS, LIBRARIES
from .oracle import REPEATED, SKIPPED, WRONG_VALUE
from .play import HELD, Library, Played, Player, shrink

TASKS = dict(zip(FAMILIES, (1_500, 1_000, 1_500, 1_500, 1_500, 1_000), strict=True))
# A handler with branches pauses before it parks.
AT_A_TIME = 96
# Under `worker`, this many tasks with unordered sets or random edits are certain to show the faults.
TASKS_FOR_FAULTS = 100


async def play_all(cases: list[Case], library: Library, decorator: str) -> list[Played]:
    turns = asyncio.Semaphore(AT_A_TIME)

    async def play(case: Case) -> Played:
        async with turns:
            return await Player(case, library, decorator).play()

    return await asyncio.gather(*map(play, cases))


def summary(results: list[Played]) -> str:
    counts = Counter(kind for played in results for kind in played.findings)
    for played in results:
        if played.findings.keys() & {REPEATED, SKIPPED}:
            counts["an effect twice or skipped"] += 1
        if "rename_and_move" in played.case.edits:
            counts["renamed and moved"] += 1
        if played.case.family == "harmless edits" and HELD in played.findings:
            counts.update(f"held after {kind}" for kind in played.case.edits)
    deliveries = sum(len(played.story) for played in results)
    return f"{len(results)} tasks, {deliveries} deliveries" + "".join(f"\n{n:8} {kind}" for kind, n in sorted(counts.items()))


async def check(name: str, library: Library, decorator: str, options: argparse.Namespace) -> bool:
    families = options.family or FAMILIES
    cases: list[Case] = []
    for family in families:
        count = round(TASKS[family] * options.percent / 100)
        seeds = options.case or [f"{options.seed}.{number}" for number in range(count)]
        cases += [generate(family, seed) for seed in seeds]
    results = await play_all(cases, library, decorator)
    for family in families:
        of_family = [played for played in results if played.case.family == family]
        print(f"{name}, {decorator}, {family}: {summary(of_family)}", flush=True)
    if decorator == "worker":
        return finds_faults(results)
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
    parser.add_argument("--percent", type=float, default=100, help=f"of {sum(TASKS.values())} tasks per library and decorator")
    parser.add_argument("--library", action="append", choices=list(LIBRARIES))
    parser.add_argument("--decorator", action="append", choices=DECORATORS)
    parser.add_argument("--family", action="append", choices=FAMILIES)
    parser.add_argument("--case", action="append", help="plays only the case with this seed")
    parser.add_argument("--examples", type=int, default=1, help="the failures to shorten and print for each library")
    parser.add_argument("--no-shrink", action="store_true", help="prints them as they were generated")
    return parser.parse_args()


sys.exit(0 if asyncio.run(main(parse_options())) else 1)
