"""Keeps the child processes of `--processes` running, on the I/O thread. Each ready child is a slot for one task."""

import asyncio
import time
from collections.abc import Callable, Mapping
from contextlib import suppress

from .._transport.io import log, spawn
from .._worker import Worker
from .._workers.dispatcher import dispatcher
from .._workers.executor import Job
from .._workers.slots import Slots
from .child_process import RETIRE_S, Child, ChildLimits, JobOwner
from .launch import Launcher, Reaper

# The delays before a child that has failed outside of a task is replaced, in seconds.
_FIRST_BACKOFF_S = 0.1
_LAST_BACKOFF_S = 10.0
# A child process's startup timeout: `_START_S` seconds, or `_START_FACTOR` times the supervisor's own startup time if longer.
_START_S = 30.0
_START_FACTOR = 5
_IMPORTED_AT = time.monotonic()
_POLL_S = 0.1


class Pool:
    """A pool of child processes. The keys of `workers` are the names by which a child finds each worker."""

    def __init__(self, size: int, limits: ChildLimits, launcher: Launcher, workers: Mapping[str, Worker]) -> None:
        self.size, self._limits, self._launcher = size, limits, launcher
        self._names = {id(worker): name for name, worker in workers.items()}
        # The time limit for a start grows with the pool, because the children start together and may have to share one core.
        self._start_limit_s = max(_START_S, max(_START_FACTOR, 2 * size) * (time.monotonic() - _IMPORTED_AT))
        self._reaper = Reaper()
        self._children: list[Child] = []
        self._keepers: list[asyncio.Task[None]] = []
        self.slots = Slots(0, is_pooled=True)
        self._is_ready, self._is_stopped = asyncio.Event(), asyncio.Event()

    async def start(self) -> None:
        """Waits until a child is ready, so that no task is taken that nothing can run."""
        self._keepers = [spawn(self._keep_slot()) for _ in range(self.size)]
        await self._is_ready.wait()

    def run(self, worker: Worker, job: Job, owner: JobOwner) -> None:
        """Starts a task in an idle child process."""
        next(child for child in self._children if child.is_idle).start(self._names[id(worker)], job, owner)

    def interrupt(self, job: Job) -> None:
        for child in self._children:
            child.interrupt(job)

    def announce_shutdown(self) -> None:
        for child in self._children:
            child.announce_shutdown()

    def stop(self) -> None:
        """Asks the child processes to exit. Their running tasks must already have been interrupted."""
        self._is_stopped.set()
        for child in self._children:
            child.retire()

    async def close(self, kill_s: float, has_grace: Callable[[], bool]) -> None:
        """Waits for the stopped children, which may use the rest of the grace period, and then kills them."""
        if self._keepers:
            await asyncio.wait(self._keepers, timeout=RETIRE_S)
            while self._children and has_grace():
                await asyncio.wait(self._keepers, timeout=_POLL_S)
            for child in self._children:
                child.end_slow_exit()
            await asyncio.wait(self._keepers, timeout=kill_s)
        self._reaper.close()

    def _count_slots(self) -> None:
        capacity = sum(child.is_slot for child in self._children)
        dispatcher().change().resize(self.slots, capacity)
        if capacity:
            self._is_ready.set()

    async def _keep_slot(self) -> None:
        backoff_s = _FIRST_BACKOFF_S
        start_limit_s = self._start_limit_s
        while not self._is_stopped.is_set():
            child, began = Child(list(self._names.values()), self._limits, self._count_slots), time.monotonic()
            self._children.append(child)
            try:
                problem = await child.run(self._launcher, self._reaper, start_limit_s)
            finally:
                self._children.remove(child)
            if child.start_s is not None:
                # The time limit doubles after each timeout, so that a slow import eventually gets enough time.
                start_limit_s = max(self._start_limit_s, 2 * child.start_s)
            if child.tasks_taken or (child.was_ready and time.monotonic() - began > _LAST_BACKOFF_S):
                backoff_s = _FIRST_BACKOFF_S
            if problem and not self._is_stopped.is_set():
                event = "an idle child process has died" if child.was_ready else "cannot start a child process"
                log.error("%s: %s; trying again in %g s", event, problem, backoff_s)
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._is_stopped.wait(), backoff_s)
                backoff_s = min(2 * backoff_s, _LAST_BACKOFF_S)
