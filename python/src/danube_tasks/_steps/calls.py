"""Carries out the steps, waits, spawns and output of one run of a handler. It exists only once the handler uses one of them."""

import asyncio
import json
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextvars import ContextVar
from typing import Any, NamedTuple

from .._errors import InvalidPayload, PermanentError
from .._messaging.registry import TopicSchema
from .._step_errors import StepFailed, StepRefused, WaitTimeout
from .._step_types import Child, Signal, decode_value
from .._task_id import Expected
from .._transport.io import log, on_io
from .._values.codec import JSON, encode
from .._values.floats import non_finite
from .._wire import Settle, Step
from .._workers.outcome import Failure, Parked, of_exception
from . import children as _children
from .branches import Branches
from .log import OutputLost, StepLog, check_size
from .output_buffer import encode_chunk
from .replay import Need, SignalKey
from .store import StepStore

# The broker takes 256 bytes, which leaves room for the numbers of repeats and splits.
NAME_LEN_MAX = 200
WITH_ACK_LEN_MAX = 2 << 20
NO_DEFAULT: Any = type("NoDefault", (), {"__repr__": lambda self: "<no default>"})()
_WITH_ACK = "submit_with_ack"

Build = Callable[[Sequence[Any]], Awaitable[list[Any]]]
"""Makes the messages for the data of children."""


class _Running(NamedTuple):
    steps: "Steps"
    name: str


_running: ContextVar[_Running | None] = ContextVar("danube_step", default=None)


class _Call:
    """Leaves a call that `Branches.enter` has begun."""

    __slots__ = ("_branches", "_name", "_tag")

    def __init__(self, branches: Branches, tag: str, name: str) -> None:
        self._branches, self._tag, self._name = branches, tag, name

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        self._branches.leave(self._tag, self._name)


class Steps:
    def __init__(self, task: str, store: StepStore, main_branch: int, on_record: Callable[[], None]) -> None:
        self.log = StepLog(task, store, on_record)
        self._task = task
        self._store, self._replay, self._lock = store, self.log.replay, self.log.lock
        self._branches = Branches(task, self.log, main_branch)
        self._with_ack: dict[str, list[Any]] = {}
        self._with_ack_len = 0
        # The steps that have failed without a record, as an ordered set.
        self._unrecorded: dict[str, None] = {}

    @property
    def current(self) -> str | None:
        """The numbered name of the step whose function runs here."""
        running = _running.get()
        return running.name if running and running.steps is self else None

    def check_outside_step(self, name: str) -> None:
        if outer := self.current:
            raise StepRefused(name, "Invalid", f'it is inside the step "{outer}", which a replay skips; call it from the handler')

    async def step(self, name: str, kind: Any, call: Callable[[], Awaitable[Any]]) -> Any:
        with self._call("step", name):
            name = await self._number("step", name)
            cause = None if self._replay.find("step", name) else await self._run(name, call)
            await self._branches.take_turn(self._replay.end_of("step", name))
        entry = self._replay.find("step", name)
        if entry.is_failure:
            failure = json.loads(entry.value)
            raise StepFailed(name, failure["type"], failure["message"]) from cause
        return _decoded(entry, kind, f'the value of step "{name}" does not fit the return annotation of its function')

    def release(self, name: str) -> None:
        """Gives the name of a step that has failed without a record to the next step that asks for it."""
        self._branches.release("step", name)
        with self._lock:
            self._replay.release("step", name)
            self._unrecorded.pop(name, None)

    async def sleep(self, name: str, duration_ms: int) -> None:
        with self._call("sleep", name):
            name = await self._number("sleep", name)
            if not self._replay.find("sleep", name):
                await self._record(_json_step("sleep", name, {"ms": duration_ms}))
            await self._branches.until(lambda: self._replay.need_of_sleep(name))
            await self._branches.take_turn_after_sleep(name)

    async def wait(self, signals: Sequence[str], timeout_ms: int | None, kind: Any, may_time_out: bool) -> Signal | None:
        """Returns None after a timeout, if it `may_time_out`."""
        for signal in signals:
            _check_name(signal)
        name = "|".join(sorted(signals))
        with self._call("wait", name):
            name = await self._number("wait", name)
            if not self._replay.find("wait", name):
                # If it has lost a race in an earlier run, it is cancelled again before it can take a signal.
                await self._branches.take_turn(self._replay.end_of_read())
                await self._record_wait(name, await self._await_signal(name, signals, timeout_ms, kind), may_time_out)
            await self._branches.take_turn(self._replay.end_of("wait", name))
        ended = json.loads(self._replay.find("wait", name).value)
        if "signal" in ended:
            entry = self._replay.signal(SignalKey(ended["signal"], ended["number"]))
            return Signal(entry.name, _decoded(entry, kind, f'the signal for "{name}" does not fit its type'))
        if may_time_out:
            return None
        raise _timeout_of(name)

    async def spawn(self, name: str, topic: str, items: Sequence[Any], expected: Expected, build: Build) -> list[Child[Any]]:
        children: list[Child[Any]] = []
        with self._call("spawn", name):
            piece = name = await self._number("spawn", name)
            if len(items) > 1 and not self._replay.find("spawn", name):
                self._check_room(name, len(items))
            pieces = 1
            unrecorded: Iterator[Any] | None = None
            while items or self._replay.find("spawn", piece):
                if not self._replay.find("spawn", piece):
                    unrecorded = unrecorded or _children.spawn_steps("spawn", topic, await build(items[len(children) :]))
                    step = next(unrecorded)
                    step.name = piece
                    await self.log.record(step)
                children += [Child(piece, number, expected) for number in range(self._replay.find("spawn", piece).count)]
                if len(children) >= len(items):
                    break
                pieces += 1
                piece = await self._number("spawn", f"{name}/{pieces}")
            if unrecorded:
                await self._restart_if_testing(name)
            await self._branches.take_turn(self._replay.end_of("spawn", piece))
        return children

    async def join(self, children: Sequence[Child[Any]], return_errors: bool, kind: Any) -> list[Any]:
        if not all(isinstance(child, Child) and self._replay.find("spawn", child.name) for child in children):
            raise TypeError("`join` takes what `spawn` or `spawn_many` has returned in this task")
        with self._call("join", children[0].name if children else "join", is_exclusive=False):
            await self._branches.until(lambda: self._replay.need_of_join(children))
            outcomes = [self._replay.outcome(child) for child in children]
            failures = list(map(_children.failure_of, children, outcomes))
            if first := next(filter(None, failures), None):
                await self._record_failed_join(first.step, first.type or first.state, first.message)
            await self._branches.take_turn(self._replay.end_of_join(outcomes, first.step if first else None))
        if first and not return_errors:
            raise first
        ended = zip(children, outcomes, failures, strict=True)
        return [failure or _children.result_of(child, outcome, kind) for child, outcome, failure in ended]

    async def submit_with_ack(self, topic: str, data: Any, build: Build) -> None:
        with self._call("submit", _WITH_ACK, is_exclusive=False):
            if not self.log.is_loaded:
                await self.log.load()
            (message,) = await build([data])
            check_size(Step(name=_WITH_ACK, spawn={"topic": topic, "messages": [message]}))
            with self._lock:
                if (total := self._with_ack_len + message.ByteSize()) > WITH_ACK_LEN_MAX:
                    reason = f"an ack carries at most {WITH_ACK_LEN_MAX} bytes of tasks; use `spawn_many`"
                    raise StepRefused(_WITH_ACK, "StepTooLarge", reason)
                self._with_ack_len = total
                self._with_ack.setdefault(topic, []).append(message)

    async def schema(self, topic: str, subject: str | None) -> TopicSchema | None:
        return await on_io(self._store.schema(topic, subject))

    async def emit(self, chunk: Any, part: str | None) -> None:
        emitter = self.current
        if part is None:
            part = emitter or "main"
        else:
            _check_name(part)
        self._check_supported(part)
        self._branches.raise_if_parked()
        await self.log.emit(part, encode_chunk(chunk), emitter)

    async def end(self, error: BaseException | None) -> None:
        """Call it when the handler has ended. Waits for running steps, flushes the output, and raises a park that was caught."""
        is_interrupted = isinstance(error, asyncio.CancelledError | KeyboardInterrupt)
        try:
            await self._branches.end(waits_for_steps=isinstance(error, Exception | BaseExceptionGroup | Parked | None))
            if not is_interrupted:
                await self.log.drain(has_running_calls=self._branches.running > 0)
        finally:
            self.log.close()
        if is_interrupted:
            return
        # The error of a handler that has failed says more.
        if (loss := self.log.unreported_loss(None)) and (isinstance(error, Parked | None) or self._branches.is_parked):
            raise loss
        try:
            self._branches.raise_if_parked()
        except Parked:
            self._warn_of_caught_error()
            raise

    def entries_for_ack(self) -> bytes:
        """Returns the part of a `Settle` that goes with the ack. Call it after `end`."""
        settle = Settle()
        for topic, messages in self._with_ack.items():
            for step in _children.spawn_steps("submit", topic, messages):
                step.name, step.index = self._replay.number("submit", _WITH_ACK), self._replay.next_index + len(settle.records)
                settle.records.add(range=self._store.range, step=step)
        return bytes(settle.SerializeToString())

    def _call(self, tag: str, name: str, is_exclusive: bool = True) -> _Call:
        if is_exclusive:
            _check_name(name)
        self._check_supported(name)
        self.check_outside_step(name)
        self._branches.enter(tag, name, is_exclusive)
        return _Call(self._branches, tag, name)

    def _warn_of_caught_error(self) -> None:
        with self._lock:
            name = next(iter(self._unrecorded), None)
        if name:
            text = 'task %s caught an unrecorded error of step "%s", which runs again at each delivery; catch it inside the step'
            log.warning(text, self._task, name)

    def _check_room(self, name: str, children: int) -> None:
        """The broker would refuse only the last entries of a large fan-out, after the children of the others have started."""
        if children > (room := self._replay.room_for_children()):
            advice = "give each child several items, or let children spawn the rest"
            raise StepRefused(name, "StepLogFull", f"the log has room for {room} children, not {children}; {advice}")

    def _check_supported(self, name: str) -> None:
        if self._store.unsupported:
            raise StepRefused(name, "Unsupported", self._store.unsupported)

    async def _number(self, tag: str, name: str) -> str:
        if not self.log.is_loaded:
            with self._branches.holding_turns():
                await self.log.load()
        with self._lock:
            return self._replay.number(tag, name)

    async def _record(self, step: Any) -> None:
        await self.log.record(step)
        await self._restart_if_testing(step.name)

    async def _restart_if_testing(self, name: str) -> None:
        if self._store.restarts:
            await self._branches.until(lambda: Need(name))

    async def _run(self, name: str, call: Callable[[], Awaitable[Any]]) -> BaseException | None:
        """Runs a step and records it. Returns the error that was recorded in place of a value, if any."""
        began, token = time.monotonic(), _running.set(_Running(self, name))
        cause: BaseException | None = None
        try:
            step = _value_step(name, await call())
        except Exception as error:
            failure = of_exception(error)
            if not (isinstance(failure, Failure) and failure.is_permanent):
                with self._lock:
                    self._unrecorded[name] = None
                raise
            step, cause = _failure_step("step", name, failure.type, failure.message), error
        finally:
            _running.reset(token)
        ran_ms = step.ran_ms = round(1000 * (time.monotonic() - began))
        try:
            await self._record(step)
            return cause
        except OutputLost as lost:
            step, cause = _failure_step("step", name, type(lost.error).__name__, str(lost.error)), lost.error
        except StepRefused as refused:
            if refused.type != "StepTooLarge":
                raise
            step, cause = _failure_step("step", name, refused.type, refused.message), refused
        # The step has had its effects, so a handler that catches the error must not run it again.
        step.ran_ms = ran_ms
        await self._record(step)
        return cause

    async def _await_signal(self, name: str, signals: Sequence[str], timeout_ms: int | None, kind: Any) -> dict[str, Any]:
        """Skips signals that do not fit. Once recorded, one would fail the task and each of its retries."""
        while "signal" in (ended := await self._await_any_value(name, signals, timeout_ms)):
            entry = self._replay.signal(SignalKey(ended["signal"], ended["number"]))
            try:
                decode_value(entry.value, entry.content_type, kind)
                break
            except InvalidPayload as error:
                log.warning('task %s skips a signal "%s" that does not fit its type: %s', self._task, entry.name, error)
        return ended

    async def _await_any_value(self, name: str, signals: Sequence[str], timeout_ms: int | None) -> dict[str, Any]:
        def need() -> Need | None:
            return self._replay.need_of_wait(name, signals)

        while True:
            with self._lock:
                if need() is None:
                    return self._replay.end_wait(name, signals)
            if timeout_ms is not None and not self._replay.find("timer", name):
                await self._record(_json_step("timer", name, {"ms": timeout_ms}))
            await self._branches.until(need)

    async def _record_wait(self, name: str, ended: dict[str, Any], may_time_out: bool) -> None:
        step = _json_step("wait", name, ended)
        if "timed_out" in ended and not may_time_out:
            # A retry of the task cuts its log at the failure. It keeps this entry, which voids the timer, and so waits again.
            await self.log.record(_json_step("timer", name, {"expired": True}))
            step = _json_step("wait", name, {**ended, "type": "WaitTimeout", "message": str(_timeout_of(name))})
            step.is_failure = True
        await self._record(step)

    async def _record_failed_join(self, name: str, kind: str, message: str) -> None:
        """Marks the place at which a retry of the task cuts its log."""
        with self._lock:
            is_new = self._replay.use("join", name) and not self._replay.find("join", name)
        if is_new:
            await self._record(_failure_step("join", name, kind, message))


def _check_name(name: object) -> None:
    if not isinstance(name, str):
        raise TypeError(f"a step, a signal or a part is named by text, not by a {type(name).__name__}")
    if not 0 < len(name.encode()) <= NAME_LEN_MAX:
        raise StepRefused(name[:NAME_LEN_MAX], "Invalid", f"a name has 1 to {NAME_LEN_MAX} bytes")


def _timeout_of(name: str) -> WaitTimeout:
    timeout = WaitTimeout(f'the wait "{name}" has timed out')
    timeout.step = name
    return timeout


def _value_step(name: str, value: Any) -> Any:
    try:
        with non_finite("keep"):
            payload, content_type = encode(value)
    except PermanentError:
        raise
    except Exception as error:
        raise InvalidPayload(f"its value cannot be encoded: {error}") from error
    return Step(tag="step", name=name, value=payload, content_type=content_type)


def _json_step(tag: str, name: str, value: dict[str, Any]) -> Any:
    return Step(tag=tag, name=name, value=json.dumps(value).encode(), content_type=JSON)


def _failure_step(tag: str, name: str, kind: str, message: str) -> Any:
    step = _json_step(tag, name, {"type": kind, "message": message})
    step.is_failure = True
    return step


def _decoded(entry: Any, kind: Any, complaint: str) -> Any:
    try:
        return decode_value(entry.value, entry.content_type, kind)
    except InvalidPayload as error:
        raise InvalidPayload(f"{complaint}: {error}") from None
