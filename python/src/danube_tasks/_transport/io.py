"""The process's I/O thread, and calls into it from any thread or event loop.

All connections and leases live on this thread, so application code that blocks cannot stall them.
"""

import asyncio
import logging
import math
import os
import socket
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import Context, copy_context
from queue import Empty, SimpleQueue
from typing import Any, TypeVar

from .fork import files_of, private_files
from .selector import Selector

log = logging.getLogger("danube_tasks")
T = TypeVar("T")
_Posted = tuple[Callable[..., object], tuple[Any, ...]]
# The time limits in this range, in seconds, share timers, and may therefore be late by `_TIMER_GRID_S`.
_SHARED_LIMIT_S_MIN = 10.0
_SHARED_LIMIT_S_MAX = 120.0
_TIMER_GRID_S = 0.1


class Mailbox:
    """Runs functions on an event loop, in order. A burst of them costs one wake-up."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._posted: deque[_Posted] = deque()
        self._timed: dict[float, list[_Posted]] = {}
        self._limited: dict[float, set[Promise]] = {}
        self._is_scheduled = False

    def post(self, function: Callable[..., object], *arguments: Any) -> None:
        self._posted.append((copy_context().run, (function, *arguments)))
        if not self._is_scheduled:
            self._is_scheduled = True
            try:
                if _local.io_loop is self.loop:
                    self.loop.call_soon(self._drain)
                else:
                    wake_thread(self._wake)
            except BaseException:
                # A signal handler has raised.
                self._wake()
                raise

    def post_at(self, when: float, function: Callable[[], object]) -> None:
        """Runs a function at a time of the loop's clock. Call it on the loop. The functions for one time share a timer."""
        if when not in self._timed:
            self._timed[when] = []
            self.loop.call_at(when, self._drain_timed, when)
        self._timed[when].append((copy_context().run, (function,)))

    def limit(self, promise: "Promise", limit_s: float) -> set["Promise"]:
        """Wakes a promise soon after `limit_s`, unless it has been removed from the returned set. Call it on the loop."""
        when = math.ceil((self.loop.time() + limit_s) / _TIMER_GRID_S) * _TIMER_GRID_S
        if (promises := self._limited.get(when)) is None:
            promises = self._limited[when] = set()
            self.loop.call_at(when, self._wake_limited, when, context=Context())
        promises.add(promise)
        return promises

    def _wake_limited(self, when: float) -> None:
        for promise in self._limited.pop(when):
            promise._wake()

    def _drain_timed(self, when: float) -> None:
        self._posted.extend(self._timed.pop(when))
        self._drain()

    def _wake(self) -> None:
        try:
            self.loop.call_soon_threadsafe(self._drain)
        except RuntimeError:
            # The loop is closed.
            pass

    def _drain(self) -> None:
        self._is_scheduled = False
        for _ in range(len(self._posted)):
            function, arguments = self._posted.popleft()
            try:
                function(*arguments)
            except Exception:
                log.exception("internal error in %s", arguments[0])


class IoMailbox(Mailbox):
    """The mailbox of the I/O thread. It has a wake-up socket of its own, which is cheaper than asyncio's."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop)
        self._deferred: deque[Callable[[], object]] = deque()
        self._will_run_deferred = False
        self._receiver, self._sender = socket.socketpair()
        for end in (self._receiver, self._sender):
            end.setblocking(False)
            private_files.add(end)
        loop.add_reader(self._receiver, self._woken)

    def defer(self, function: Callable[[], object]) -> None:
        """Runs a function after the current burst of posts, or else in the loop's next turn. Call it on the I/O thread."""
        self._deferred.append(function)
        if not self._will_run_deferred:
            self._will_run_deferred = True
            self.loop.call_soon(self._run_deferred)

    def _wake(self) -> None:
        try:
            self._sender.send(b"\0")
        except OSError:
            # Enough wake-ups are waiting, or this is a forked child.
            pass

    def _woken(self) -> None:
        try:
            self._receiver.recv(64)
        except BlockingIOError:
            return
        self._drain()

    def _drain(self) -> None:
        self._will_run_deferred = True
        try:
            super()._drain()
        finally:
            self._run_deferred()

    def _run_deferred(self) -> None:
        self._will_run_deferred = True
        try:
            while self._deferred:
                function = self._deferred.popleft()
                try:
                    function()
                except Exception:
                    log.exception("internal error in %s", function)
        finally:
            self._will_run_deferred = False


class _ThreadState(threading.local):
    mailbox: Mailbox | None = None
    io_loop: asyncio.AbstractEventLoop | None = None
    selector: Selector | None = None
    is_blocking = False


_local = _ThreadState()
_starting = threading.Lock()
_io: IoMailbox | None = None
# An event loop keeps only weak references to its tasks.
_tasks: set[asyncio.Task[Any]] = set()


def io_thread() -> IoMailbox:
    """Returns the mailbox of the I/O thread, and starts the thread if necessary. A forked child gets its own."""
    global _io
    if _io is None:
        with _starting:
            if _io is None:
                selector = Selector()
                loop = asyncio.SelectorEventLoop(selector)
                private_files.update(files_of(loop))
                mailbox = IoMailbox(loop)
                threading.Thread(target=_serve, args=(loop, selector), name="danube-io", daemon=True).start()
                _io = mailbox
    return _io


def wake_thread(wakeup: Callable[[], object]) -> None:
    """Calls a function that unblocks another thread. The I/O thread defers that until it is about to release the GIL."""
    if _local.selector:
        _local.selector.wakeups.append(wakeup)
    else:
        wakeup()


def _serve(loop: asyncio.AbstractEventLoop, selector: Selector) -> None:
    _local.io_loop, _local.selector = loop, selector
    loop.run_forever()


def _reset_after_fork() -> None:
    global _io, _starting
    if _io:
        # The parent's tasks never finish here, which is not worth reporting.
        _io.loop.set_exception_handler(lambda loop, context: None)
    _io, _starting = None, threading.Lock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)


def own_mailbox() -> Mailbox:
    """Returns the mailbox of the running event loop."""
    loop, mailbox = asyncio.get_running_loop(), _local.mailbox
    if mailbox is None or mailbox.loop is not loop:
        mailbox = _local.mailbox = Mailbox(loop)
    return mailbox


def spawn(coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    task = asyncio.create_task(coroutine)
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
    return task


class Promise:
    """A result that one thread awaits and another provides. It is also done once the caller has given up."""

    __slots__ = ("_error", "_is_done", "_mailbox", "_value", "_waiter")

    def __init__(self) -> None:
        self._is_done = False
        self._value: Any = None
        self._error: BaseException | None = None
        self._mailbox = None if _local.is_blocking else own_mailbox()
        self._waiter: Any = self._mailbox.loop.create_future() if self._mailbox else SimpleQueue()

    def done(self) -> bool:
        return self._is_done

    def set_result(self, value: Any) -> None:
        if not self._is_done:
            self._value = value
            self._is_done = True
            if self._mailbox:
                self._mailbox.post(self._wake)
            else:
                wake_thread(lambda: self._waiter.put(None))

    def set_exception(self, error: BaseException) -> None:
        if not self._is_done:
            self._error = error
            self.set_result(None)

    def _wake(self) -> None:
        if not self._waiter.done():
            self._waiter.set_result(None)

    async def wait(self, timeout_s: float | None = None, start: Callable[[], object] | None = None) -> Any:
        """Returns the result. It calls `start` last before it waits, so that a thread which that wakes finds the GIL free."""
        timer = limited = None
        try:
            if self._mailbox is None:
                if start:
                    start()
                try:
                    self._waiter.get(timeout=timeout_s)
                except Empty:
                    pass
            else:
                if timeout_s is not None and _SHARED_LIMIT_S_MIN <= timeout_s <= _SHARED_LIMIT_S_MAX:
                    limited = self._mailbox.limit(self, timeout_s)
                elif timeout_s is not None:
                    timer = self._mailbox.loop.call_later(timeout_s, self._wake)
                if start:
                    start()
                await self._waiter
            if not self._is_done:
                raise TimeoutError
        finally:
            self._is_done = True
            if timer:
                timer.cancel()
            elif limited:
                limited.discard(self)
        if self._error is not None:
            raise self._error
        return self._value


async def on_io(coroutine: Coroutine[Any, Any, T], timeout_s: float | None = None) -> T:
    """Runs a coroutine on the I/O thread, and cancels it if the caller gives up."""
    promise, io = Promise(), io_thread()
    started: list[asyncio.Task[T]] = []

    def start() -> None:
        started.append(spawn(coroutine))
        started[0].add_done_callback(finish)

    def finish(task: asyncio.Task[T]) -> None:
        try:
            promise.set_result(task.result())
        except BaseException as error:
            promise.set_exception(error)

    io.post(start)
    try:
        result: T = await promise.wait(timeout_s)
    except BaseException:
        io.post(lambda: started[0].cancel())
        raise
    return result


async def in_thread(function: Callable[[], T]) -> T:
    """Like `asyncio.to_thread`, but it never delays the interpreter's exit, and works after the main thread has ended."""
    promise = Promise()

    def run() -> None:
        try:
            promise.set_result(function())
        except Exception as error:
            promise.set_exception(error)

    threading.Thread(target=run, name="danube-blocking", daemon=True).start()
    result: T = await promise.wait()
    return result


def is_blocking() -> bool:
    """Returns whether the caller runs within `block`."""
    return _local.is_blocking


def unblocked(function: Callable[[], T]) -> T:
    """Calls application code with the thread's blocking mode switched off, so that the code can run its own event loop."""
    was_blocking, _local.is_blocking = _local.is_blocking, False
    try:
        return function()
    finally:
        _local.is_blocking = was_blocking


def block(coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine on this thread without an event loop. It may await only promises, which then block."""
    was_blocking, _local.is_blocking = _local.is_blocking, True
    try:
        coroutine.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    finally:
        _local.is_blocking = was_blocking
    raise RuntimeError(f"{coroutine} needs an event loop")
