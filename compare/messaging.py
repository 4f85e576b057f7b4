"""The groups that run the load generator in `load/`. Every turn gets new servers, and no other server runs meanwhile."""

import json
import os
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import servers
from samples import DANUBE, queues_label, record
from servers import CLUSTER_LEN, Deployment
from settings import Settings

LOAD_TIMEOUT_S = 600
#: Smaller than the default, because the journal's unsealed part varies by a file or two, whatever is retained.
JOURNAL_FILE_BYTES = 8 << 20
#: How long the disk use must stay the same, and how long it may take to get there.
SETTLED_S = 8
SETTLE_TIMEOUT_S = 180

Systems = Mapping[str, Callable[[], AbstractContextManager[Deployment]]]


@dataclass(frozen=True)
class Workload:
    name: str
    title: str
    is_latency: bool = False


W1 = Workload("w1", "publish")
W2 = Workload("w2", "single publish", is_latency=True)
W3 = Workload("w3", "end to end", is_latency=True)
W4 = Workload("w4", "drain a backlog")
W6 = Workload("w6", "work queue")


def run_load(deployment: Deployment, workload: str, *, queues: int = 1, millis: int = 0, backlog: int = 0) -> dict[str, float]:
    command = [os.environ["COMPARE_LOAD_BIN"], deployment.system, workload, *(f"--url={url}" for url in deployment.urls)]
    command += [f"--queues={queues}", f"--millis={millis}", f"--backlog={backlog}", *deployment.load_flags]
    figures: dict[str, float] = json.loads(subprocess.check_output(command, timeout=LOAD_TIMEOUT_S))
    return figures


def turns(systems: Systems, round_index: int) -> Iterator[tuple[str, Deployment]]:
    """Runs one system after another. Each round begins with the next one."""
    names = list(systems)
    first = round_index % len(names)
    for name in names[first:] + names[:first]:
        # Writes of the previous turn must not reach the disk during this one.
        os.sync()
        with systems[name]() as deployment:
            yield name, deployment


def compare(
    table: str, prefix: str, systems: Systems, workloads: Sequence[Workload], queue_counts: Sequence[int], settings: Settings
) -> None:
    sizes = {"millis": settings.size(3_000, 200), "backlog": settings.size(200_000, 1_000)}
    for round_index in range(settings.rounds):
        for workload in workloads:
            one_queue_rates: dict[str, float] = {}
            for queues in queue_counts:
                label = f"{prefix}{workload.name} {workload.title}, {queues_label(queues)}"
                for system, deployment in turns(systems, round_index):
                    figures = run_load(deployment, workload.name, queues=queues, **sizes)
                    rate = figures["rate"]
                    print(f"round {round_index + 1}, {label}, {system}: {rate:,.0f}/s, p50 {figures['p50_ms']:.3f} ms")
                    if workload.is_latency:
                        for percentile in ["p50", "p99"] if queues == 1 else ["p50"]:
                            record(table, f"{label}, {percentile}", system, figures[f"{percentile}_ms"], " ms", "lower")
                    else:
                        record(table, label, system, rate)
                    if queues == 1:
                        one_queue_rates[system] = rate
                    elif workload is W6:
                        record(table, f"{label} against one", system, 100 * rate / one_queue_rates[system], " %", None)


def standalone(settings: Settings) -> None:
    """Every system confirms a write at once, and syncs it within a second."""
    systems: Systems = {
        DANUBE: partial(servers.danube, 1, "event_stream"),
        "Redis": partial(servers.redis, "everysec"),
        "NATS": partial(servers.nats, 1, "1s"),
    }
    compare("One broker", "", systems, [W1, W2, W3, W4, W6], [1, settings.many_queues], settings)


def synced(settings: Settings) -> None:
    """Every system syncs a publish before it confirms it."""
    systems: Systems = {
        DANUBE: partial(servers.danube, 1, "task_queue"),
        "Redis": partial(servers.redis, "always"),
        "NATS": partial(servers.nats, 1, "always"),
    }
    compare("One broker, with fsync", "Synced ", systems, [W1, W6], [1, settings.many_queues], settings)


def replicated(settings: Settings) -> None:
    """Both systems keep three replicas, and sync every write."""
    systems: Systems = {
        DANUBE: partial(servers.danube, CLUSTER_LEN, "task_queue"),
        "NATS": partial(servers.nats, CLUSTER_LEN, "always"),
    }
    compare("Three brokers, with fsync", "Replicated ", systems, [W1, W2, W3, W6], [1], settings)


def disk(settings: Settings) -> None:
    """Divides the growth of the data directories by the payload that has caused it.

    A first backlog takes the fixed costs, such as reserves and preallocated files. One round is enough, since load has no effect.
    """
    config = {"storage": {"journal_file_bytes": JOURNAL_FILE_BYTES}}
    systems: Systems = {
        DANUBE: partial(servers.danube, CLUSTER_LEN, "task_queue", config=config),
        "NATS": partial(servers.nats, CLUSTER_LEN, "1s"),
    }
    settled_s = settings.size(SETTLED_S, 1)
    for system, deployment in turns(systems, 0):
        run_load(deployment, "fill", backlog=settings.size(64_000, 1_000))
        before = settled_bytes(deployment, settled_s)
        payload = run_load(deployment, "fill", backlog=settings.size(400_000, 20_000))["bytes"]
        after = settled_bytes(deployment, settled_s)
        print(f"{system}: {payload / 2**20:,.0f} MiB of payload took the disk from {before >> 20:,} to {after >> 20:,} MiB")
        record("Disk", "Disk for retained data, three brokers", system, (after - before) / payload, " ×", "lower")


def settled_bytes(deployment: Deployment, settled_s: float) -> int:
    """Waits until compaction has ended, and returns the disk space of all servers."""
    began = changed = time.monotonic()
    last = allocated_bytes(deployment.data_dirs)
    while time.monotonic() < changed + settled_s:
        assert time.monotonic() < began + SETTLE_TIMEOUT_S, "the disk use keeps changing"
        time.sleep(0.5)
        current = allocated_bytes(deployment.data_dirs)
        # Heartbeats and the catalog keep writing a little.
        if abs(current - last) > 1 << 20:
            last, changed = current, time.monotonic()
    return last


def allocated_bytes(directories: Sequence[Path]) -> int:
    """Counts a file with several hard links once."""
    blocks_by_inode = {}
    for directory in directories:
        for parent, _, names in os.walk(directory):
            for name in names:
                with suppress(FileNotFoundError):
                    status = os.lstat(Path(parent, name))
                    blocks_by_inode[status.st_ino] = status.st_blocks
    return 512 * sum(blocks_by_inode.values())
