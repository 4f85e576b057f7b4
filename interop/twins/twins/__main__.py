"""Plays waves of stories until enough operations have run, and then checks the coverage."""

import argparse
import os
import random
import sys
from functools import partial
from itertools import cycle, islice

from . import coverage
from .disturbances import DISTURBANCES, SLOW_DISTURBANCE
from .shorten import shorten
from .stories import KINDS, SLOW_KINDS
from .story import Story
from .wave import Failure, Script, Totals, new_scripts, run_wave

#: Small waves that may follow the last one, for the operations that chance has left out.
EXTRA_WAVES_MAX = 8
#: The stories of such a wave. Some operations need a setup that only one story in five has.
EXTRA_STORIES = 12


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="twins", description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    seed = os.environ.get("DANUBE_TEST_SEED", random.getrandbits(32))
    parser.add_argument("--seed", type=int, default=seed, help="the first wave's seed; each further wave adds 1")
    parser.add_argument("--operations", type=int, default=1, help="begin waves until this many operations have run")
    parser.add_argument("--stories", type=int, default=6 * len(KINDS), help="stories in a wave")
    parser.add_argument("--length", type=int, default=15, help="a story's average operations between two disturbances")
    parser.add_argument("--shorten", type=int, default=6, help="rounds in which the first failed story is shortened")
    parser.add_argument("--keep-going", action="store_true", help="go on after a wave with failed stories")
    parser.add_argument("--slow", action="store_true", help="add the slow stories and disturbance, as --operations does")
    options = parser.parse_args()
    options.slow |= options.operations > 1
    return options


def print_failure(title: str, failure: Failure) -> None:
    print(f"\n{title}: {failure.script.kind.__name__}, story {failure.script.seed}")
    print(*failure.transcript, f"FAILED: {failure.details}", sep="\n", flush=True)


def play(scripts: list[Script], disturbances: list[str], options: argparse.Namespace, totals: Totals) -> list[Failure]:
    failures = run_wave(scripts, disturbances, totals, options.length)
    failures.sort(key=lambda failure: len(failure.transcript))
    for symptom in dict.fromkeys(failure.symptom for failure in failures):
        similar = [failure for failure in failures if failure.symptom == symptom]
        print_failure(f"The shortest of {len(similar)} that failed at `{symptom}`", similar[0])
    totals.counts["failed stories"] += len(failures)
    return failures


def scripts_for(missing: list[str], kinds: list[type[Story]], generator: random.Random) -> list[Script]:
    duties = [(kind, [name for name in kind.operations() if kind.coverage_name(name) in missing]) for kind in kinds]
    due = islice(cycle((kind, names) for kind, names in duties if names), EXTRA_STORIES)
    return [Script(kind, generator.getrandbits(32), duties=names) for kind, names in due]


def main() -> int:
    options = parse_options()
    totals = Totals()
    failures: list[Failure] = []
    seed = options.seed
    kinds = KINDS + SLOW_KINDS if options.slow else KINDS
    names = [name for name in DISTURBANCES if name != SLOW_DISTURBANCE]
    flags = f"--stories {options.stories} --length {options.length}{' --slow' if options.slow else ''}"
    while totals.counts["operations"] < options.operations and (options.keep_going or not failures):
        generator = random.Random(seed)
        disturbances = generator.sample(names, len(names))
        if options.slow:
            disturbances.append(SLOW_DISTURBANCE)
        print(f"wave --seed {seed} {flags}:", *disturbances, flush=True)
        scripts = new_scripts([kinds[number % len(kinds)] for number in range(options.stories)], generator)
        failures += play(scripts, disturbances, options, totals)
        print(totals, flush=True)
        seed += 1
    generator = random.Random(seed)
    for _ in range(EXTRA_WAVES_MAX):
        missing = coverage.missing(totals.succeeded, options.slow)
        if failures or not (scripts := scripts_for(missing, kinds, generator)):
            break
        print("a small wave for", ", ".join(missing), flush=True)
        failures += play(scripts, ["failover", "compaction"], options, totals)
    if failures:
        print_failure("Shortened", shorten(failures[0], partial(run_wave, totals=Totals()), options.shorten))
        print(f"\n{len(failures)} stories have failed with --seed {options.seed}")
        return 1
    if missing := coverage.missing(totals.succeeded, options.slow):
        print("These have never succeeded. Add them to a story, or excuse them in coverage.py:", *missing, sep="\n  ")
        return 1
    print(f"passed with --seed {options.seed}: {totals}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
