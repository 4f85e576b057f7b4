"""The time at which each task's handler has started, in memory that the benchmark shares with its workers."""

import functools
import mmap
import os
import time

#: The variable that names the shared file.
VARIABLE = "BENCH_STARTS"


@functools.cache
def starts() -> "memoryview[float]":
    """Returns a time for each task number, which is 0 until the task runs."""
    with open(os.environ[VARIABLE], "r+b") as file:
        return memoryview(mmap.mmap(file.fileno(), 0)).cast("d")


def record(number: int) -> None:
    starts()[number] = time.monotonic()
