"""Reads the resource usage of brokers from /proc."""

import os
from collections.abc import Iterable
from pathlib import Path

from brokers import Broker


def pid(broker: Broker) -> int:
    assert broker.process
    return broker.process.pid


def proc_field(file: str, name: str) -> int:
    fields = dict(line.split(":", 1) for line in Path("/proc", file).read_text().splitlines())
    return int(fields[name].split()[0])


def written_mb(brokers: Iterable[Broker]) -> float:
    return sum(proc_field(f"{pid(broker)}/io", "write_bytes") for broker in brokers) / 1e6


def cpu_s(brokers: Iterable[Broker]) -> float:
    ticks = 0
    for broker in brokers:
        after_name = Path(f"/proc/{pid(broker)}/stat").read_text().rpartition(")")[2]
        user, system = after_name.split()[11:13]
        ticks += int(user) + int(system)
    return ticks / os.sysconf("SC_CLK_TCK")


def resident_mib(broker: Broker) -> float:
    return proc_field(f"{pid(broker)}/status", "VmRSS") / 1024


def peak_mib(broker: Broker) -> float:
    return proc_field(f"{pid(broker)}/status", "VmHWM") / 1024


def available_mib() -> float:
    return proc_field("meminfo", "MemAvailable") / 1024
