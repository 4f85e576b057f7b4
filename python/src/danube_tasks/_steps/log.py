"""Reads the step log of one delivery, and appends its entries and its output.

Invariant: one request is in flight at a time, so each index is known when it is sent. What queues up meanwhile goes in the next.
Invariant: a step or a handler whose chunks were dropped gets an error, from `emit` or else at its end.
"""

import asyncio
import math
import os
import threading
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from .._errors import DanubeError, LeaseLost
from .._lease import Refusal
from .._step_errors import OutputTooLarge, StepRefused
from .._transport.io import Promise, io_thread, log, on_io, spawn
from .._values.sizes import LARGE_VALUE_LEN_MAX
from .._wire import Settle, StepEntry
from .entries import json_step
from .output_buffer import BUFFER_LEN_MAX, INTERVAL_S, OUTPUT_LEN_MAX, OUTPUT_RECORDS_MAX, Emitter, OutputBuffer, OutputRecord
from .path import Call
from .renames import ENTRY_NAME
from .replay import Replay
from .store import StepStore

ENTRY_LEN_MAX = 1 << 20
_FINGERPRINT_COST = 128
# The number of step log entries at which an append request is full.
_BATCH_LEN = 256
# Output is due at multiples of this time, in seconds, so that the records of many tasks share a timer, a frame and a sync.
_TICK_S = 0.005
_OUTPUT_IS_FULL = Refusal(
    "OutputTooLarge", f"the task's output would exceed {OUTPUT_RECORDS_MAX} records or {OUTPUT_LEN_MAX >> 20} MiB"
)


class _Pending(NamedTuple):
    step: Any
    """A `Step` message, or None for a flush."""
    size: int
    stored: Promise


class _RefusedOutput(NamedTuple):
    part: str
    refusal: Refusal

    def error(self) -> OutputTooLarge | StepRefused:
        if self.refusal.type == "OutputTooLarge":
            return OutputTooLarge(f'the output of "{self.part}" was refused: {self.refusal.message}')
        return StepRefused(self.part, *self.refusal)


class OutputLost(Exception):
    """The value of a step was not recorded, because chunks that it has emitted were dropped. `error` says why."""

    def __init__(self, error: Exception) -> None:
        self.error = error


class StepLog:
    """The step log of one delivery. Its public methods may be called from any thread. `lock` guards `replay` and the output."""

    def __init__(self, task: str, store: StepStore, on_record: Callable[[], None], is_workflow: bool) -> None:
        self.replay, self.lock = Replay(), threading.Lock()
        self.is_loaded = not store.has_entries
        self._task, self._store, self._io = task, store, io_thread()
        self._on_record = on_record
        self._is_workflow = is_workflow
        self._process = os.getpid()
        self._reading = asyncio.Lock()
        self._pending: deque[_Pending] = deque()
        self._is_sending = False
        self._has_sent_names = False
        # Once this error is set, nothing more is sent. After a write with an unknown outcome, the next index would be a guess.
        self._error: Exception | None = None
        self._output = OutputBuffer()
        self._output_index = 0
        self._has_emitted = False
        # Whether the I/O thread is polling the output buffer, and so needs no wake-up. It polls for as long as chunks keep
        # coming.
        self._is_output_watched = False
        self._output_due = -math.inf
        self._has_output_timer = False
        # The first refusal of output. Once it is set, `emit` accepts no chunk, so that no reader gets output with a hole.
        self._refused_output: _RefusedOutput | None = None
        # `_dropped` has the steps whose output was dropped after a refusal by the broker, and `_informed` those in which `emit`
        # has raised. None stands for code outside any step.
        self._dropped: set[Emitter] = set()
        self._informed: set[Emitter] = set()
        self._is_output_in_doubt = False

    async def load(self) -> None:
        await on_io(self._read(is_first=True))

    async def read(self) -> None:
        """Fetches the step log entries that were added since the last read, and the broker's current time."""
        await on_io(self._read(is_first=False))

    async def record(self, step: Any, call: Call | None = None) -> None:
        """Returns once the entry and all earlier output are durable. Raises `StepRefused` or `OutputLost`."""
        step.is_workflow = self._is_workflow
        size = check_size(step)
        if call:
            step.is_inserted = call.is_inserted
            # The fingerprint is left out if it would push the entry over the size limit.
            if _may_be_large(step) or size + _FINGERPRINT_COST <= ENTRY_LEN_MAX:
                step.fingerprint = call.stored_fingerprint
        await self._queue(step, check_size(step))

    def record_before_next(self, step: Any) -> None:
        """Queues a small entry without waiting. It is stored no later than the next one, whose caller gets any error."""
        step.is_workflow = self._is_workflow
        self._enqueue(step, step.ByteSize())

    async def record_names(self, call: Call) -> None:
        """Records the current code's step names in the step log, and waits for the write. Concurrent callers share one entry."""
        with self.lock:
            if self._has_sent_names:
                stored = self._enqueue(None, 0)
            else:
                step = json_step("again", ENTRY_NAME, self.replay.path.renames.entry_value(call.follows_interruption))
                step.is_workflow = True
                stored = self._enqueue(step, step.ByteSize())
                self._has_sent_names = True
        await stored.wait()

    def restart_output(self, step: str) -> None:
        with self.lock:
            self._output.restart(step)

    async def emit(self, part: str, chunk: str, emitter: Emitter) -> None:
        if self._error:
            raise self._error
        with self.lock:
            is_taken = not self._refused_output and self._output.add(part, chunk, emitter)
            if is_taken:
                was_watched, self._is_output_watched = self._is_output_watched, True
                is_full = self._output.size >= BUFFER_LEN_MAX
        if not is_taken:
            self._informed.add(emitter)
            raise self._end_output(part, _OUTPUT_IS_FULL).error()
        self._has_emitted = True
        if is_full:
            await self.flush()
        elif not was_watched:
            self._io.post(self._wake)

    async def flush(self) -> None:
        await self._queue(None, 0)

    async def drain(self, has_running_calls: bool) -> None:
        """Waits until all entries and output that the handler has queued are stored, or have failed."""
        # A process that the handler has forked also gets here when the handler ends, but has no I/O thread to wait for.
        if (self._has_emitted or has_running_calls or self._is_sending or self._pending) and os.getpid() == self._process:
            if not self._refused_output:
                with self.lock:
                    self._output.release_halves()
            with suppress(Exception):
                await self.flush()

    def unreported_loss(self, emitter: Emitter) -> Exception | None:
        """Returns an error if output of `emitter` was dropped and `emit` has not reported that. Flush the output first."""
        if self._refused_output and emitter in self._dropped and emitter not in self._informed:
            return self._refused_output.error()
        return self._error if self._is_output_in_doubt else None

    def close(self) -> None:
        self._error = self._error or LeaseLost(f"the handler of task {self._task} has ended")

    def _end_output(self, part: str, refusal: Refusal) -> _RefusedOutput:
        if not self._refused_output:
            self._refused_output = _RefusedOutput(part, refusal)
            log.warning("task %s can emit no further output: %s: %s", self._task, *refusal)
        return self._refused_output

    async def _queue(self, step: Any, size: int) -> None:
        await self._enqueue(step, size).wait()

    def _enqueue(self, step: Any, size: int) -> Promise:
        if os.getpid() != self._process:
            raise DanubeError("a process that a handler has forked cannot report on its task; do that in the handler")
        stored = Promise()
        self._pending.append(_Pending(step, size, stored))
        self._io.post(self._wake)
        return stored

    async def _read(self, is_first: bool) -> None:
        async with self._reading:
            while not (is_first and self.is_loaded):
                page = await self._store.read(self.replay.seen)
                with self.lock:
                    for entry in page.entries:
                        self.replay.add(entry)
                    if self.replay.seen >= page.len:
                        if not self.is_loaded:
                            self.replay.path.frontier.loaded = self.replay.next_index
                        self.replay.now, self.is_loaded = page.now, True
                        return
                # Fail if the rest of the step log is gone, because a partial replay would run recorded steps again.
                if not page.entries:
                    raise LeaseLost(f"the step log of task {self._task} is no longer kept")

    def _wake(self) -> None:
        if self._claim_sending():
            spawn(self._send_while_due())

    def _claim_sending(self) -> bool:
        """Returns whether the caller is to send the next request now."""
        if self._is_sending:
            return False
        self._is_sending = bool(self._pending) or (self._is_output_watched and self._poll_output())
        return self._is_sending

    def _poll_output(self) -> bool:
        """Returns whether there is output to send now. If the next send is not due yet, it sets a timer for it."""
        if self._io.loop.time() < self._output_due:
            if not self._has_output_timer:
                self._has_output_timer = True
                self._io.post_at(self._output_due, self._output_is_due)
            return False
        with self.lock:
            self._is_output_watched = self._output.size > 0
            return self._is_output_watched

    def _output_is_due(self) -> None:
        self._has_output_timer = False
        self._wake()

    async def _send_while_due(self) -> None:
        """Sends requests for as long as another is due, which under load is whenever a response arrives.

        An asyncio task for each request would keep the garbage collector busy.
        """
        await self._send_next()
        while self._claim_sending():
            await self._send_next()

    async def _send_next(self) -> None:
        with self.lock:
            records = self._output.take()
        if records:
            self._output_due = math.ceil((self._io.loop.time() + INTERVAL_S) / _TICK_S) * _TICK_S
        batch = self._next_batch()
        try:
            await self._send(records, [pending for pending in batch if pending.step is not None])
        except Exception as error:
            self._error = error
            self._is_output_in_doubt |= bool(records)
        # `_is_sending` is cleared before the handler is woken, so that `drain` need not wait for this request when the handler
        # ends.
        self._is_sending = False
        for pending in batch:
            if self._error:
                pending.stored.set_exception(self._error)
            else:
                pending.stored.set_result(None)

    def _next_batch(self) -> list[_Pending]:
        batch: list[_Pending] = []
        size = 0
        while self._pending and len(batch) < _BATCH_LEN:
            size += self._pending[0].size
            if batch and size > ENTRY_LEN_MAX:
                break
            batch.append(self._pending.popleft())
        return batch

    async def _send(self, records: Sequence[OutputRecord], entries: Sequence[_Pending]) -> None:
        if self._error:
            raise self._error
        if self._dropped:
            self._dropped.update(*(record.emitters for record in records))
            records, entries = (), [pending for pending in entries if not self._fails_for_its_output(pending)]
        if not records and not entries:
            return
        settle = Settle()
        for index, record in enumerate(records, self._output_index):
            output = {"index": index, "part": record.part, "begin": record.begin, "chunks": record.chunks}
            if self._is_workflow:
                output["is_workflow"] = True
            settle.emits.add(range=self._store.range, output=output)
        for index, pending in enumerate(entries, self.replay.next_index):
            pending.step.index = index
            settle.records.add(range=self._store.range, step=pending.step)
        refusal = await self._store.append(settle)
        if refusal is None:
            self._stored(len(records), entries)
        elif len(records) + len(entries) > 1:
            # A refusal does not say which item has caused it, so each item is sent again by itself.
            for record in records:
                await self._send([record], ())
            for pending in entries:
                await self._send((), [pending])
        elif entries:
            entries[0].stored.set_exception(StepRefused(entries[0].step.name, *refusal))
        else:
            self._end_output(records[0].part, refusal)
            self._dropped.update(records[0].emitters)

    def _fails_for_its_output(self, pending: _Pending) -> bool:
        step = pending.step
        error = self.unreported_loss(step.name) if step.tag == "step" and not step.is_failure else None
        if error:
            pending.stored.set_exception(OutputLost(error))
        return error is not None

    def _stored(self, records: int, entries: Sequence[_Pending]) -> None:
        self._output_index += records
        if entries:
            self._on_record()
        usage = self.replay.usage
        earlier_percent = usage.percent
        with self.lock:
            for pending in entries:
                self.replay.add(entry_for(pending.step))
        if usage.needs_warning(earlier_percent):
            text = "the step log of task %s is nearly full (%d %%); a long-lived task must start a new one with `continue_with`"
            log.warning(text, self._task, usage.percent)


def _may_be_large(step: Any) -> bool:
    return bool(step.spawn.is_successor if step.HasField("spawn") else step.is_workflow)


def check_size(step: Any) -> int:
    size: int = step.ByteSize()
    counted = size
    len_max = ENTRY_LEN_MAX
    if size > ENTRY_LEN_MAX and _may_be_large(step):
        counted = len(step.value) + sum(message.ByteSize() for message in step.spawn.messages)
        len_max = LARGE_VALUE_LEN_MAX
    if counted > len_max:
        advice = "store the data elsewhere, and pass a reference"
        raise StepRefused(step.name, "StepTooLarge", f"it has {counted} bytes, and at most {len_max} are stored; {advice}")
    return size


def entry_for(step: Any) -> Any:
    """Returns the entry that a `Step` becomes, without its position and its time."""
    entry = StepEntry(kind="step", index=step.index, name=step.name, tag=step.tag, is_failure=step.is_failure, ran_ms=step.ran_ms)
    entry.fingerprint = step.fingerprint
    entry.is_workflow = step.is_workflow
    entry.is_inserted = step.is_inserted
    if step.HasField("spawn"):
        entry.kind = "step" if step.spawn.on else "spawn"
        entry.topic = step.spawn.topic
        entry.count = len(step.spawn.messages)
        entry.on.extend(step.spawn.on)
    else:
        entry.value, entry.content_type = step.value, step.content_type
        entry.withdraws.extend(step.withdraws)
    return entry
