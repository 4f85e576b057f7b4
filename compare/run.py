"""Runs one group of comparisons, and saves its results as GROUP.json. `cargo xtask compare` prepares the environment."""

import argparse
import json
import os
import resource
import sys
import tempfile
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import fsyncs
import machine
import messaging
import samples
import scale.group
import scripts
from results import Results
from settings import Settings


@dataclass(frozen=True)
class Group:
    run: Callable[[Settings], None]
    #: Names in `machine.VERSIONS`.
    peers: Sequence[str] = ()
    #: The number of rounds of a group that ignores `--rounds`.
    fixed_rounds: int | None = None


GROUPS = {
    "standalone": Group(messaging.standalone, ["Redis", "NATS"]),
    "synced": Group(messaging.synced, ["Redis", "NATS"]),
    "replicated": Group(messaging.replicated, ["NATS"]),
    "fsyncs": Group(fsyncs.run),
    "disk": Group(messaging.disk, ["NATS"], fixed_rounds=1),
    "python": Group(scripts.python, ["Python", "Celery", "Redis"]),
    "typescript": Group(scripts.typescript, ["Node.js", "BullMQ", "Redis"]),
    "events": Group(scripts.events, ["Python", "Node.js", "NATS", "nats-py", "nats.js", "Redis"]),
    "steps": Group(scripts.steps, ["DBOS", "PostgreSQL", "Restate", "Temporal", "Redis", "Durable Streams"]),
    "outbox": Group(scripts.outbox, ["Procrastinate", "PostgreSQL"]),
    "http": Group(scripts.http, ["Redis"]),
    "edge": Group(scripts.edge, ["Mosquitto", "NATS"]),
    "lakehouse": Group(scripts.lakehouse, ["PyIceberg", "SeaweedFS"]),
    "scale": Group(scale.group.run),
}


def measure(name: str, settings: Settings) -> Results:
    """Keeps the samples of a group that fails halfway."""
    group = GROUPS[name]
    results = Results(
        group=name,
        position=list(GROUPS).index(name),
        date=datetime.now(UTC).date().isoformat(),
        machine=machine.describe(),
        versions={program: machine.VERSIONS[program]() for program in ["Danube", *group.peers]},
        rounds=group.fixed_rounds or settings.rounds,
        is_quick=settings.is_quick,
        was_busy=machine.is_busy(),
    )
    with tempfile.NamedTemporaryFile("r") as file:
        os.environ[samples.VARIABLE] = file.name
        try:
            group.run(settings)
        except Exception:
            traceback.print_exc()
            results.has_failed = True
        results.samples = [samples.Sample(**json.loads(line)) for line in file]
    return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("group", choices=GROUPS)
    parser.add_argument("output", type=Path)
    parser.add_argument("--rounds", type=int, required=True)
    parser.add_argument("--quick", action="store_true")
    options = parser.parse_args()
    # Redis and BullMQ need a connection for each queue.
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(files_max, 16_384), files_max))
    results = measure(options.group, Settings(options.rounds, options.quick))
    results.save(options.output)
    sys.exit(results.has_failed)


if __name__ == "__main__":
    main()
