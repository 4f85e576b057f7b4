"""Makes at least DANUBE_TEST_ROUNDS kills. DANUBE_TEST_SEED repeats the choices, but not their timing."""

import argparse
import os
import random
import shutil
import sys
import tempfile
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import support

from .soak import KILLS_PER_WAVE, Soak
from .victims import BUGS, RELAY_STAGES, StagedStore

SHOWN_VIOLATIONS = 20
#: A run of this length has tested too little if no relay has reached one of the stages.
THOROUGH_KILLS = 20 * KILLS_PER_WAVE


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--plant", choices=BUGS, help="give the relays a bug, which must make the run fail")
    store = BUGS.get(parser.parse_args().plant, StagedStore)
    kills = int(os.environ.get("DANUBE_TEST_ROUNDS", 100))
    seed = os.environ.get("DANUBE_TEST_SEED") or str(random.randrange(1 << 32))
    directory = Path(tempfile.mkdtemp(prefix="danube-outbox-"))
    print(f"DANUBE_TEST_SEED={seed}; the logs stay in {directory} if the run fails", flush=True)
    with ExitStack() as stack:
        soak = Soak(stack, support.postgres(), support.pgbouncer(), directory, seed, store)
        found = soak.play(kills)
    print(f"{soak.kills:8} kills", *(f"{count:8} {name}" for name, count in sorted(soak.counts.items())), sep="\n")
    if kills >= THOROUGH_KILLS:
        found += [f"not tested: {stage}" for stage in RELAY_STAGES if not soak.counts[f"relays killed {stage}"]]
    if found:
        kinds = Counter(violation.partition(":")[0] for violation in found)
        sys.exit("\n".join([*found[:SHOWN_VIOLATIONS], f"violations: {dict(kinds)}"]))
    shutil.rmtree(directory)


main()
