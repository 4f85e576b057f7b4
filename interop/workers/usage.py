"""The CPU time and the memory of another process, on Linux."""

import ctypes
import re
import time
from pathlib import Path

from brokers import Process

LIBC = ctypes.CDLL(None)


def cpu_seconds(process: Process) -> float:
    clock = ctypes.c_int()
    if LIBC.clock_getcpuclockid(process.process.pid, ctypes.byref(clock)):
        raise ProcessLookupError(process.output())
    return time.clock_gettime(clock.value)


def resident_mib(process: Process) -> float:
    status = Path(f"/proc/{process.process.pid}/status").read_text()
    return int(re.findall(r"VmRSS:\s*(\d+)", status)[0]) / 1024
