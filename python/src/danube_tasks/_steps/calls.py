"""Carries out the waits, output and end of one run of a handler, and holds its other durable calls.

It exists only once the handler uses one of them.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Any

from .._errors import DanubeError
from .._step_types import Signal, Winner
from .._transport.io import is_blocking, log
from .._wire import Settle, Step, StepEntry
from .._workers.outcome import Failure, Held, Parked, of_exception
from .child_calls import ChildCalls
from .continuing import CONTINUE, nearly_full
from .entries import check_name, json_step
from .error_holds import ErrorHolds
from .function import warn_of_opaque_arguments
from .log import StepLog, check_size
from .origins import Origin
from .output_buffer import encode_chunk
from .park_answers import ParkAnswer, Progress, Reading
from .path import Call
from .policy import StepPolicy
from .questions import is_answer
from .repeated_questions import RepeatedQuestions
from .replay import SignalKey
from .step_calls import StepCalls
from .store import StepStore
from .tracker import CallTracker
from .waits import Waits, misfit_of, timeout_of

NO_DEFAULT: Any = type("NoDefault", (), {"__repr__": lambda self: "<no default>"})()


class Steps:
    """The durable calls of one run of a handler. `policy` has a workflow's step defaults, and is None for a plain worker."""

    def __init__(
        self,
        task: str,
        attempt: int,
        store: StepStore,
        main_branch: int,
        on_record: Callable[[], None],
        policy: StepPolicy | None,
        is_named: bool,
        is_successor: bool,
    ) -> None:
        self.is_workflow = policy is not None
        self.log = StepLog(task, store, on_record, self.is_workflow)
        self.path = self.log.replay.path
        self.path.renames.names = policy.names if policy else ()
        self.path.renames.attempt = attempt
        self._calls = CallTracker(task, attempt, store, self.log, main_branch, self.is_workflow, is_named)
        self.functions = StepCalls(self._calls, policy)
        self.children = ChildCalls(self._calls)
        self.nodes = self._calls.nodes
        self.continuing = self._calls.continuing
        self.returns_signals = self.is_workflow
        """Whether a cancelled `ctx.wait` leaves its signal for the next `ctx.wait` to receive."""
        self._task = task
        self._holds_on_error = policy is not None and policy.holds_on_error
        self._store = store
        self._replay = self.log.replay
        self._lock = self.log.lock
        self._branches = self._calls.branches
        self._gate = self._calls.gate
        self._tries = self._calls.tries
        self._origins = self._calls.origins
        self._races = self._calls.races
        self._waits = Waits(task, self.log, self._branches, store, self.is_workflow)
        self.error_holds = ErrorHolds(attempt, self.log, self._branches, store, is_successor)
        self.repeated_questions = RepeatedQuestions()
        self._unwaits: list[Any] = []
        self._park_answer = ParkAnswer()
        self._waits_begun = 0
        self._patches: dict[str, bool] = {}
        # The durable call whose error has ended the handler, and whether the task's final failure is recorded in the step log.
        self._origin: Origin | None = None
        self._has_failed_for_good = False

    @property
    def current(self) -> str | None:
        """The name of the step whose function the calling code runs in, with its suffix such as `#2`, or None."""
        return self._tries.current

    @property
    def has_try_ended(self) -> bool:
        return self._tries.has_ended

    @property
    def is_dry_run(self) -> bool:
        return self._store.dry_run is not None

    def mark(self) -> int:
        """Returns the calling branch's position in the step log, so that another asyncio task can run a step from there."""
        return self._calls.mark()

    def ordered(self, value: Any) -> Any:
        return self._calls.ordered(value)

    def check_outside_step(self, name: str) -> None:
        self._calls.check_outside_step(name)

    async def begin(self) -> None:
        """Loads the step log before a workflow's handler starts, to detect changed code even if it makes no durable call."""
        if not self.log.is_loaded:
            await self.log.load()
        if not is_blocking():
            self._branches.interruptible = asyncio.current_task()

    def check_may_act(self) -> None:
        """Prevents a further side effect, by raising if the step's try has ended or the workflow has parked."""
        self._tries.check_current()
        if self.is_workflow:
            self._branches.raise_if_parked()

    def warn_if_abandoned(self, call: str) -> None:
        if self.is_workflow:
            self._branches.warn_if_abandoned(call)

    @contextmanager
    def acting(self) -> Iterator[None]:
        """Marks this branch as busy during a call that is not durable, such as `submit`, so that others do not overtake it."""
        self.check_may_act()
        branch = object()
        if self.current is None:
            self._branches.late.busy.add(branch)
        try:
            yield
        finally:
            self._branches.late.busy.discard(branch)

    def note_opaque_arguments(self, name: str) -> None:
        if self.is_workflow and ("step", name) in self._replay.used:
            warn_of_opaque_arguments(name)

    def note_answer(self, reading: Reading) -> None:
        """Notes that the handler of a resumed task has read `ctx.resumed` or `ctx.answer`."""
        self.path.frontier.answered()
        warning = self._park_answer.read(reading, Progress(len(self._replay.used), self._waits_begun))
        if warning and self.is_workflow and not self.is_dry_run:
            log.warning("task %s %s", self._task, warning)

    def expect_shutdown(self) -> None:
        if self.is_workflow:
            self._tries.expect_shutdown()

    def check_not_held(self) -> None:
        if self._branches.is_held:
            self._branches.raise_if_parked()

    async def sleep(self, name: str, duration_ms: int) -> None:
        async with self._calls.open("sleep", name):
            self._waits_begun += 1
            call = await self._calls.ask("sleep", name)
            if not self._calls.has_result(call):
                await self._gate.admit(call)
                await self._calls.record(json_step("sleep", call.name, {"ms": duration_ms}), call)
            await self._branches.until(lambda: self._replay.need_of_sleep(call.name))
            await self._races.take_turn(call, await self._branches.end_of_sleep(call.name))

    async def wait(
        self, signals: Sequence[str], timeout_ms: int | None, kind: Any, may_time_out: bool, unique_name: str = ""
    ) -> Signal | None:
        """Waits for any of the signals. After a timeout, returns None if `may_time_out`, and else raises `WaitTimeout`.

        The wait is named after its signals, unless it has a `unique_name`, which no other branch can use.
        """
        for signal in signals:
            check_name(signal)
        name = unique_name or "|".join(sorted(signals))
        async with self._calls.open("wait", name, is_exclusive=not unique_name):
            self._waits_begun += 1
            call = await self._calls.ask("wait", name)
            found = self._replay.find("wait", call.name)
            ended = json.loads(found.value) if found else {}
            racing = self._races.current
            # In `ctx.race`, a wait for a signal is ordered by when the signal or the timeout came. If it finished before a deploy
            # moved it into the race, it keeps the position of its step log entry.
            if racing and (not found or ended.get("in_race")):
                racing.ended_at = lambda: self._replay.end_of_wait(call.name, signals, ended)
            try:
                if not found:
                    await self._gate.admit(call)
                    # If this wait has lost a race in an earlier run, it is cancelled again here, before it can take a signal.
                    await self._branches.take_turn(self._replay.end_of_read())
                    ended = await self._waits.await_signal(call, signals, timeout_ms, kind)
                    await self._waits.record_end(call, {**ended, "in_race": True} if racing else ended, may_time_out)
                await self._races.take_turn(call, self._replay.end_of("wait", call.name))
                if "signal" not in ended and not may_time_out:
                    await self._branches.await_siblings()
            except asyncio.CancelledError:
                if self.returns_signals:
                    with self._lock:
                        self._replay.cancel_wait(call.name)
                        self.nodes.forget("wait", call.name)
                raise
        if "signal" in ended:
            entry = self._replay.signal(SignalKey(ended["signal"], ended["number"]))
            if is_answer(entry.name) and misfit_of(entry, Any):
                entry = StepEntry(name=entry.name)
            value = self._calls.decoded(call, entry, kind, f'the signal for "{call.name}" does not fit its type')
            return Signal(entry.name, value if kind is Any else self._calls.ordered(value))
        if may_time_out:
            return None
        raise self._calls.raised_by("wait", call.name, timeout_of(call.name))

    async def race(self, calls: Sequence[Awaitable[Any]]) -> Winner[Any]:
        self._calls.check_supported("race")
        self._calls.check_outside_step("race")
        with self._lock:
            self.nodes.check_race(calls)
        self.returns_signals = True
        return await self._races.race(calls)

    async def patched(self, name: str) -> bool:
        check_name(name)
        async with self._calls.open("patch", name, is_exclusive=False):
            await self._calls.load()
            with self._lock:
                self.path.patches.ask(name)
            if entry := self._replay.find("patch", name):
                return json.loads(entry.value) is True
            call = Call("patch", name, self._gate.mark())
            was_reached_before = self.path.frontier.was_reached_before
            with self._gate.patching():
                has_passed = await self._gate.has_passed(call.mark)
            # Concurrent durable calls are blocked while the result of `patched` is recorded. That gives the same order as a
            # replay, in which `patched` returns at once.
            with self._branches.holding_turns():
                with self._lock:
                    is_first = name not in self._patches
                    answer = not (has_passed or self.path.was_interrupted_at(call.mark, was_reached_before))
                    answer = self._patches.setdefault(name, answer)
                    place = "" if answer else self.path.place_of_patch(call.mark)
                step = json_step("patch", name, answer)
                step.fingerprint = place
                step.is_inserted = True
                await (self.log.record(step) if is_first else self.log.flush())
            self._gate.returned(call)
            return answer

    async def should_continue(self) -> bool:
        async with self._calls.open("long", "should_continue"):
            await self._calls.load()
            with self._lock:
                answer, step = self.continuing.ask()
            if step is not None:
                # Concurrent durable calls are blocked while the result of `should_continue` is recorded. That gives the same
                # order as a replay, in which it returns at once.
                with self._branches.holding_turns():
                    await self.log.record(step)
            return answer

    async def continue_with(self, topic: str, build: Callable[[], Awaitable[Any]]) -> None:
        async with self._calls.open(CONTINUE, CONTINUE):
            # The successor task's data is already fixed, so concurrent branches of the handler must not receive any more signals.
            with self._branches.holding_turns():
                await self._calls.load()
                message = await build()
            step = Step(tag=CONTINUE, name=CONTINUE, spawn={"topic": topic, "messages": [message], "is_successor": True})
            if (complaint := nearly_full(check_size(step))) and not self._store.dry_run:
                log.warning("task %s %s", self._task, complaint)
            self.continuing.successor = step
            with self._calls.log.lock:
                self.path.has_successor = True
                self.path.strict.passes_data()

    async def check_return(self, result: Any) -> None:
        """Raises if the handler would lose work by returning after `continue_with`.

        Call it before `end`, and treat its error as the handler's.
        """
        if self.continuing.successor is not None:
            self.continuing.check_end(result, await self._branches.has_unfinished())

    async def emit(self, chunk: Any, part: str | None, is_successor: bool) -> None:
        emitter = self.current
        if part is None:
            part = emitter or "main"
            if is_successor:
                # A task and its successors share one output stream. Add the task's offset to the part's name, so that it does not
                # replace an earlier task's part of the same name.
                part += "@" + self._task.rpartition("@")[2]
        else:
            check_name(part)
        self._calls.check_supported(part)
        self._branches.raise_if_parked()
        if emitter:
            self._tries.check_current()
        await self.log.emit(part, encode_chunk(chunk), emitter)

    async def end(self, error: BaseException | None, is_final: Callable[[Failure], bool]) -> None:
        """Cleans up after the handler: waits for running steps, flushes the output, and reraises `Parked` if it was caught.

        `is_final` says whether a failure ends the task.
        """
        if self._branches.take_interruption() and isinstance(error, asyncio.CancelledError):
            error = None
        is_interrupted = isinstance(error, asyncio.CancelledError | KeyboardInterrupt)
        self._origin = self._origins.find(error)
        try:
            if isinstance(error, Exception | None) and not self._branches.is_parked:
                await self._gate.admit_end("return" if error is None else f"fail with {type(error).__name__}")
            await self._branches.end(waits_for_steps=isinstance(error, Exception | BaseExceptionGroup | Parked | None))
            if not is_interrupted:
                await self.log.drain(has_running_calls=self._branches.running > 0)
                self._gate.close()
            if error is not None and self._holds_on_error and not self._branches.is_parked:
                await self.error_holds.hold_for(error, is_final)
            if self.is_workflow and isinstance(error, Exception) and not self._branches.is_parked:
                await self._record_end(of_exception(error), is_final)
        finally:
            self.log.close()
            self._origins.clear()
        if is_interrupted:
            return
        # Lost output is not reported if the handler has failed, because the handler's own error is more useful.
        is_loss_reported = isinstance(error, Parked | None) or self._branches.is_parked
        if (loss := self.log.unreported_loss(None)) and is_loss_reported and not self._branches.is_held:
            raise loss
        try:
            self._branches.raise_if_parked()
        except Held as held:
            if not self._store.dry_run:
                cause = error if isinstance(error, Exception) else None
                log.warning("task %s is held: it %s", self._task, held.reason, exc_info=cause)
            raise
        except Parked as parked:
            self.continuing.check_park(parked)
            self._warn_of_caught_error()
            raise
        await self._hand_over(None if error is None else of_exception(error), is_final)

    async def _hand_over(self, failure: Failure | Parked | None, is_final: Callable[[Failure], bool]) -> None:
        """Prepares to give back the signals of cancelled waits, and warns of unconsumed signals and unjoined children."""
        if isinstance(failure, Parked):
            return self.continuing.check_park(failure)
        if self._store.dry_run or (failure and not is_final(failure)):
            return
        with self._lock:
            complaint = self.continuing.complaint(has_succeeded=failure is None)
            self._unwaits = [] if failure else self.continuing.unwaits()
        if complaint:
            log.warning("task %s %s", self._task, complaint)

    def explain(self, failure: Failure) -> Failure:
        """Returns the failure with the name of the durable call that has raised it. Call it after `end`."""
        # Recording the final failure in the step log has reset the task's retry count. Mark the failure as permanent, so that the
        # broker does not retry the task.
        is_permanent = failure.is_permanent or self._has_failed_for_good or self.error_holds.is_accepted
        return replace(failure, step=self._origin.name if self._origin else "", is_permanent=is_permanent)

    def entries_for_ack(self) -> bytes:
        """Returns the log entries to store atomically with the ack, as a serialized `Settle`. Call it after `end`."""
        steps = [*self._unwaits, *self.children.entries_for_ack()]
        if self.continuing.successor is not None:
            steps.append(self.continuing.successor)
        settle = Settle()
        for index, step in enumerate(steps, self._replay.next_index):
            step.index = index
            step.is_workflow = self.is_workflow
            settle.records.add(range=self._store.range, step=step)
        return bytes(settle.SerializeToString())

    def _warn_of_caught_error(self) -> None:
        with self._lock:
            name = next(iter(self._tries.unrecorded), None)
        if name:
            text = 'task %s caught an unrecorded error of step "%s", which runs again at each delivery; catch it inside the step'
            log.warning(text, self._task, name)

    async def _record_end(self, failure: Failure | Parked, is_final: Callable[[Failure], bool]) -> None:
        """Records in the step log which failure has ended the task, for use when an operator retries the task."""
        if not (self._replay.next_index and isinstance(failure, Failure) and is_final(self.explain(failure))):
            return
        step = json_step("failed", "handler", {})
        if (origin := self._origin) and origin.is_recorded:
            is_continued = self.path.has_recorded_after(origin.calls)
            step = json_step("failed", origin.name, {"tag": origin.tag, "is_continued": is_continued})
        # An error of this write, such as a full log or a lost lease, must not replace the handler's own error.
        with suppress(DanubeError):
            await self.log.record(step)
            self._has_failed_for_good = True
