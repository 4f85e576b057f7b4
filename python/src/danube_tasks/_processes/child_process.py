"""The supervisor's side of one child process, on the I/O thread."""

import asyncio
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol

from .._transport.fork import private_files
from .._transport.io import in_thread, log, spawn
from .._workers.call import report_failure
from .._workers.executor import CLEANUP_S, Job
from .._workers.outcome import Failure, Outcome
from .channel import Answer, Call, Channel, Ended, Interrupt, Ready, ShuttingDown, Start
from .launch import KILLED_S, Launcher, Reaper, describe_exit, kill_group
from .memory import format_size, resident_of
from .remote_lease import perform, snapshot

# The environment variable that tells a process that it is a child, and names the descriptors of its two sockets.
CHILD_VARIABLE = "DANUBE_TASKS_CHILD"
# How long an idle child process has to flush its telemetry and exit, in seconds. If the grace period is longer than
# `DEFAULT_GRACE_S`, the child gets the grace period instead.
RETIRE_S = 5.0
DEFAULT_GRACE_S = 10
# How long a child has to read a task from its socket, in seconds. Code that an earlier task has left running may block it.
_TAKE_S = 30.0
_MEMORY_POLL_S = 0.1


@dataclass(frozen=True)
class ChildLimits:
    tasks: int | None = None
    memory: int | None = None
    grace_s: float = DEFAULT_GRACE_S

    @property
    def exit_s(self) -> float:
        return self.grace_s if self.grace_s > DEFAULT_GRACE_S else RETIRE_S


class JobOwner(Protocol):
    def returned(self, job: Job, outcome: Outcome | None) -> None:
        """Receives a task's outcome, or None if its handler was interrupted, in which case the child process is gone."""

    def put_back(self, job: Job) -> None:
        """Takes back a task whose child process died before reading it."""


@dataclass(slots=True)
class _Assignment:
    job: Job
    owner: JobOwner
    sent_at: float


class Child:
    """One child process, which runs one task at a time.

    `on_change` is called when the child starts or stops counting as a slot of the pool, before the task's `JobOwner` is notified.
    """

    def __init__(self, workers: list[str], limits: ChildLimits, on_change: Callable[[], None]) -> None:
        self._workers, self._limits, self._on_change = workers, limits, on_change
        self.is_idle = self.was_ready = False
        self.tasks_taken = 0
        # How long the child took to become ready, in seconds, or the time limit for that if it was exceeded.
        self.start_s: float | None = None
        self._created_at = time.monotonic()
        self._abandoned: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._assignment: _Assignment | None = None
        self._is_stopping = self._has_exited = False
        # Why the supervisor has killed the child process: `_start_error` if it had no task, and `_failure` if it was running one.
        self._start_error: str | None = None
        self._failure: Failure | None = None
        self._resident_at_ready = self._resident_before_job = 0
        # The timer for the child's current deadline: to become ready, to exit, or to disappear after a kill.
        self._deadline: asyncio.TimerHandle | None = None
        self._is_killed = False
        self._take_timer: asyncio.TimerHandle | None = None
        self._memory_timer: asyncio.TimerHandle | None = None

    @property
    def is_slot(self) -> bool:
        return self.is_idle or self._assignment is not None

    async def run(self, launcher: Launcher, reaper: Reaper, start_limit_s: float) -> str | None:
        """Starts the child process, and waits until its process group is gone.

        Returns an error message if the child failed while it was not running a task.
        """
        sockets: list[socket.socket] = []
        channels: list[Channel] = []
        try:
            sockets += socket.socketpair()
            sockets += socket.socketpair()
            tasks, self._their_tasks, control, their_control = sockets
            # The supervisor keeps the child's ends of the sockets open too. If the child dies, unread data there shows that it
            # never read its task.
            private_files.update(sockets)
            self._their_tasks.setblocking(True)
            self._tasks, self._control = channels[:] = Channel(tasks, self._received), Channel(control, self._called)
            theirs = [self._their_tasks.fileno(), their_control.fileno()]
            variables = {CHILD_VARIABLE: " ".join(map(str, theirs))}
            self._process = launcher.start(variables, pass_fds=theirs, stdin=subprocess.DEVNULL)
            try:
                reaper.add(self._process.pid)
                self._set_deadline(start_limit_s, lambda: self._end_slow_start(start_limit_s))
                code = await self._exit_code()
            finally:
                self.kill()
                self._has_exited = True
                reaper.remove(self._process.pid)
            return self._exited(code)
        except (OSError, RuntimeError) as error:
            return str(error)
        finally:
            self._has_exited = True
            for timer in filter(None, (self._deadline, self._take_timer, self._memory_timer)):
                timer.cancel()
            for channel in channels:
                channel.close()
            for connection in sockets:
                private_files.discard(connection)
                connection.close()

    def start(self, worker: str, job: Job, owner: JobOwner) -> None:
        self.is_idle = False
        self.tasks_taken += 1
        self._assignment = _Assignment(job, owner, time.monotonic())
        lease = snapshot(job.ctx._lease)
        self._tasks.send(Start(self.tasks_taken, worker, job.is_request, job.store_result, job.ctx.is_last_attempt, lease))
        if not self._take_timer:
            self._watch_taking(_TAKE_S)
        if self._limits.memory and not self._memory_timer:
            self._watch_memory()

    def announce_shutdown(self) -> None:
        if self._assignment and not self._has_exited:
            self._control.send(ShuttingDown())

    def interrupt(self, job: Job) -> None:
        """Interrupts the task if this child is running it.

        The child exits too, because even a handler that stops may leave threads or processes behind.
        """
        if self._assignment and self._assignment.job is job and not self._is_stopping:
            self._control.send(Interrupt(self.tasks_taken, job.ctx._has_timed_out))
            self._stop_within(CLEANUP_S, self._end_slow_cleanup)

    def retire(self) -> None:
        if not self._is_stopping and not self._has_exited:
            if self.was_ready:
                self._stop_within(self._limits.exit_s, self.end_slow_exit)
            else:
                self._stop_within(0, self.kill)
            self._on_change()

    def kill(self) -> None:
        if not self._has_exited:
            kill_group(self._process.pid)
            self._set_deadline(KILLED_S, self._abandon)
            self._is_killed = True

    def end_slow_exit(self) -> None:
        grace_s = max(DEFAULT_GRACE_S, self._limits.grace_s)
        self._kill_overdue(f"its atexit functions have not finished; to allow more time, raise --grace above {grace_s:g}s")

    def _end_slow_cleanup(self) -> None:
        self._kill_overdue(f"it has not exited within {CLEANUP_S:g} s after its task was interrupted")

    def _kill_overdue(self, cause: str) -> None:
        if not self._is_killed and not self._has_exited:
            log.warning("killing child process %d, because %s", self._process.pid, cause)
            self.kill()

    def _end_slow_start(self, limit_s: float) -> None:
        self.start_s = limit_s
        self._start_error = f"process {self._process.pid} has not imported the modules within {limit_s:.0f} s"
        self.kill()

    def _abandon(self) -> None:
        """Stops waiting for a killed child, to free its slot. With a SIGKILL pending, it runs no more code of its task."""
        log.error("child process %d still exists %g s after it was killed; continuing without it", self._process.pid, KILLED_S)
        self._abandoned.set_result(-signal.SIGKILL)

    def _set_deadline(self, limit_s: float, on_expiry: Callable[[], None]) -> None:
        if self._is_killed:
            return
        if self._deadline:
            self._deadline.cancel()
        self._deadline = asyncio.get_running_loop().call_later(limit_s, on_expiry)

    def _watch_taking(self, delay_s: float) -> None:
        """Schedules a check that the child has read its task.

        The check applies to whichever task the child has by then, so that a series of short tasks needs only one timer.
        """
        self._take_timer = asyncio.get_running_loop().call_later(delay_s, self._check_taken)

    def _check_taken(self) -> None:
        self._take_timer = None
        if not self._assignment or self._has_read_task():
            return
        if (left_s := self._assignment.sent_at + _TAKE_S - time.monotonic()) > 0:
            return self._watch_taking(left_s)
        self._start_error = f"process {self._process.pid} was killed, because it has not taken a task within {_TAKE_S:g} s"
        self.kill()

    def _stop_within(self, limit_s: float, on_expiry: Callable[[], None]) -> None:
        self._is_stopping, self.is_idle = True, False
        # A busy child's task socket is shut down only after its outcome, because a readable socket would keep its event loop
        # spinning.
        if not self._assignment:
            self._tasks.end_stream()
        self._set_deadline(limit_s, on_expiry)

    async def _exit_code(self) -> int:
        waiting = asyncio.ensure_future(in_thread(self._wait))
        try:
            ended, _ = await asyncio.wait([waiting, self._abandoned], return_when=asyncio.FIRST_COMPLETED)
            return ended.pop().result()
        finally:
            waiting.cancel()

    def _wait(self) -> int:
        code = self._process.wait()
        kill_group(self._process.pid)
        # If the supervisor is PID 1 of a container, it inherits the orphans of the child's process group, and must reap them.
        with suppress(ChildProcessError):
            while True:
                os.waitpid(-self._process.pid, 0)
        return code

    def _received(self, message: Ready | Ended) -> None:
        if self._is_stopping:
            return self._tasks.end_stream()
        self._resident_before_job = message.resident
        if isinstance(message, Ready):
            self._became_ready(message)
        elif assignment := self._assignment:
            self._assignment = self._failure = None
            self._retire_or_idle(message.resident)
            if not self.is_idle:
                self._on_change()
            assignment.owner.returned(assignment.job, message.outcome)

    def _became_ready(self, ready: Ready) -> None:
        if missing := [worker for worker in self._workers if worker not in ready.workers]:
            self._start_error = f"its modules no longer have {', '.join(missing)}; restart the command"
        elif self._limits.memory and ready.resident > self._limits.memory:
            self._start_error = f"it uses {format_size(ready.resident)} before its first task; raise --max-memory-per-child"
        if self._start_error:
            return self.kill()
        if self._deadline:
            self._deadline.cancel()
        self.start_s = time.monotonic() - self._created_at
        self.was_ready, self.is_idle = True, not self._has_exited
        self._resident_at_ready = ready.resident
        self._on_change()

    def _retire_or_idle(self, resident: int) -> None:
        if self._limits.memory and resident > self._limits.memory:
            log.info("replacing child process %d, which uses %s", self._process.pid, format_size(resident))
            self.retire()
        elif self.tasks_taken == self._limits.tasks:
            log.debug("replacing child process %d after %d tasks", self._process.pid, self.tasks_taken)
            self.retire()
        else:
            self.is_idle = not self._has_exited

    def _watch_memory(self) -> None:
        self._memory_timer = asyncio.get_running_loop().call_later(_MEMORY_POLL_S, self._check_memory)

    def _check_memory(self) -> None:
        self._memory_timer = None
        limit = self._limits.memory
        if not self._assignment or not limit or (resident := resident_of(self._process.pid)) is None:
            return
        # Memory that earlier tasks have leaked does not count against this task. It finishes, and the child is replaced
        # afterwards.
        if resident - max(0, self._resident_before_job - self._resident_at_ready) <= limit:
            return self._watch_memory()
        message = f"the task's process used {format_size(resident)}, and --max-memory-per-child is {format_size(limit)}"
        self._failure = Failure("MemoryLimitExceeded", message)
        self.kill()

    def _called(self, call: Call) -> None:
        if self._assignment and call.number == self.tasks_taken:
            spawn(self._answer(self._assignment.job, call))
        else:
            # The child has called a lease method after its task ended. As on any ended lease, that does nothing.
            self._control.send(Answer(call.id))

    async def _answer(self, job: Job, call: Call) -> None:
        try:
            answer = Answer(call.id, await perform(job.ctx._lease, call))
        except Exception as error:
            answer = Answer(call.id, error=error)
        self._control.send(answer)

    def _exited(self, code: int) -> str | None:
        self.is_idle = False
        # A child may send its outcome and exit before this thread has read it.
        while self._tasks.read():
            pass
        assignment, self._assignment = self._assignment, None
        self._on_change()
        if assignment and assignment.job.ctx.cancelled:
            assignment.owner.returned(assignment.job, None)
        elif assignment and self._has_read_task():
            failure = self._failure or Failure("WorkerCrashed", f"the task's process {describe_exit(code)}")
            report_failure(assignment.job.ctx, failure)
            assignment.owner.returned(assignment.job, failure)
        else:
            if assignment:
                self.tasks_taken -= 1
                assignment.owner.put_back(assignment.job)
            if not self._is_stopping:
                return self._start_error or f"process {self._process.pid} {describe_exit(code)}"
        return None

    def _has_read_task(self) -> bool:
        with suppress(BlockingIOError):
            if self._their_tasks.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT):
                return False
        return not self._tasks.unsent
