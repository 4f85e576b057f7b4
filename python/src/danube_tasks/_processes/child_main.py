"""The main function of a child process. It runs one handler at a time, on its main thread."""

import asyncio
import contextvars
import io
import itertools
import os
import signal
import socket
import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any, cast

from .._client import Client
from .._context import Context
from .._errors import DanubeError
from .._lease import Lease
from .._messaging.reading import ReaderSchemas
from .._transport.fork import files_of, private_files
from .._transport.io import block, on_io
from .._worker import Worker
from .._workers.call import call_handler, flush_reports, report_failure
from .._workers.executor import Job, begin, raised, returned, run_blocking
from .._workers.outcome import Failure, Outcome
from .._workers.runner import fetch_schema
from .channel import Answer, Call, Channel, Ended, Interrupt, Ready, ShuttingDown, Start, frame, receive
from .exit import exit_soon, exit_unless
from .memory import own_resident
from .remote_lease import RemoteLease
from .signals import install


class ChildProgram:
    """The program of a child process.

    Create it before importing the application, whose subprocesses must not inherit its sockets.
    """

    def __init__(self, descriptors: str, reports_memory: bool) -> None:
        self._tasks, self._control_socket = (socket.socket(fileno=int(number)) for number in descriptors.split())
        for connection in (self._tasks, self._control_socket):
            connection.setblocking(True)
            connection.set_inheritable(False)
            private_files.add(connection)
        # A crash must not lose what the handler has printed.
        if isinstance(sys.stdout, io.TextIOWrapper):
            sys.stdout.reconfigure(line_buffering=True)
        self._reports_memory, self._process = reports_memory, os.getpid()
        self._loop: asyncio.AbstractEventLoop | None = None
        # The main thread sets `_current` and then reads `_interrupt`, and the I/O thread does the reverse, so no interrupt is
        # missed.
        self._current: tuple[int, Job] | None = None
        self._interrupt: Interrupt | None = None
        self._is_shutting_down = False
        self._call_ids = itertools.count()
        self._answers: dict[int, asyncio.Future[Answer]] = {}

    def serve(self, workers: Mapping[str, Worker], client: Client) -> None:
        """Runs tasks until the supervisor closes its end of the task socket."""
        self._workers, self._client = workers, client
        self._schemas = {name: ReaderSchemas(worker.reader_version) for name, worker in workers.items()}
        self._variables = contextvars.copy_context()
        # The child ignores these signals, which a service manager may send to every process, because the supervisor handles them.
        # It uses an empty handler, since subprocesses would inherit SIG_IGN.
        install([signal.SIGINT, signal.SIGTERM], lambda number, frame: None)
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.siginterrupt(number, False)
        block(on_io(self._open_control()))
        if all(worker.is_blocking for worker in workers.values()):
            self._send(Ready(list(workers), self._resident()))
            while start := receive(self._tasks):
                self._run_blocking(start)
        else:
            self._serve_with_event_loop()
        flush_reports()
        exit_soon(0, is_supervised=True)

    def _serve_with_event_loop(self) -> None:
        """Keeps one loop running between tasks, for connection pools and background tasks. A `def` handler runs outside of it."""
        with asyncio.Runner() as runner:
            loop = self._loop = runner.get_loop()
            private_files.update(files_of(loop))
            self._send(Ready(list(self._workers), self._resident()))
            while start := runner.run(self._serve_coroutines()):
                self._run_blocking(start)
            # Closing the loop waits for the handlers' background tasks and threads.
            exit_unless(loop.is_closed, 0, is_supervised=True)

    async def _serve_coroutines(self) -> Start | None:
        """Runs the tasks of `async def` handlers. Returns the first task for a `def` handler, or None at the stream's end."""
        loop, is_readable = asyncio.get_running_loop(), asyncio.Event()
        loop.add_reader(self._tasks, is_readable.set)
        try:
            while True:
                await is_readable.wait()
                start: Start | None = receive(self._tasks)
                if start is None or self._workers[start.worker].is_blocking:
                    return start
                job = self._accept(start)
                outcome = await loop.create_task(self._call(start.worker, job), context=self._variables.copy())
                is_readable.clear()
                self._end(outcome)
        finally:
            loop.remove_reader(self._tasks)

    async def _call(self, name: str, job: Job) -> Outcome | None:
        worker = self._workers[name]
        job.task = asyncio.current_task()
        try:
            if failure := await self._fetch_schema(name, job.ctx):
                return failure
            return returned(job, await call_handler(worker, job.ctx)) if begin(worker, job) else None
        except BaseException as error:
            return raised(job, error)
        finally:
            job.task = None

    def _run_blocking(self, start: Start) -> None:
        job = self._accept(start)
        if failure := block(self._fetch_schema(start.worker, job.ctx)):
            self._end(failure)
        else:
            self._end(self._variables.copy().run(run_blocking, self._workers[start.worker], job))

    async def _fetch_schema(self, name: str, ctx: Context[Any]) -> Failure | None:
        if not ctx._lease.message.HasField("schema_id"):
            return None
        if failure := await on_io(fetch_schema(self._client._backend(), self._schemas[name], ctx)):
            report_failure(ctx, failure)
        return failure

    def _accept(self, start: Start) -> Job:
        lease = RemoteLease(start.lease, partial(self._forward, start.number))
        job = Job(Context(self._client, cast(Lease, lease)), start.is_request, start.store_result)
        job.ctx.is_last_attempt, job.ctx._is_request = start.is_last_attempt, job.is_request
        self._current = start.number, job
        if self._is_shutting_down:
            job.ctx._note_shutdown()
        self._apply_interrupt()
        return job

    def _end(self, outcome: Outcome | None) -> None:
        self._current = None
        self._send(Ended(outcome, self._resident()))

    def _resident(self) -> int:
        return own_resident() if self._reports_memory else 0

    def _send(self, message: Ready | Ended) -> None:
        # If the supervisor is gone, the next read ends this process.
        with suppress(ConnectionError):
            self._tasks.sendall(frame(message))

    def _apply_interrupt(self) -> None:
        current, interrupt = self._current, self._interrupt
        if current is None or interrupt is None or current[0] != interrupt.number:
            return
        job = current[1]
        if interrupt.has_timed_out:
            job.ctx._has_timed_out = True
        else:
            job.ctx._lease.is_lost = True
        if self._loop and job.task:
            self._loop.call_soon_threadsafe(lambda: job.task and job.task.cancel())

    async def _open_control(self) -> None:
        self._control = Channel(self._control_socket, self._received)

    def _received(self, message: Interrupt | ShuttingDown | Answer) -> None:
        if isinstance(message, Interrupt):
            self._interrupt = message
            self._apply_interrupt()
        elif isinstance(message, ShuttingDown):
            self._is_shutting_down = True
            if current := self._current:
                current[1].ctx._note_shutdown()
        elif (answer := self._answers.pop(message.id)) and not answer.done():
            answer.set_result(message)

    async def _forward(self, number: int, method: str, /, *arguments: Any, **named: Any) -> Any:
        if os.getpid() != self._process:
            raise DanubeError("a process that a handler has forked cannot report on its task; do that in the handler")
        call = Call(next(self._call_ids), number, method, arguments, named)
        self._control.send(call)
        pending = self._answers[call.id] = asyncio.get_running_loop().create_future()
        answer: Answer = await pending
        if answer.error:
            raise answer.error
        return answer.value
