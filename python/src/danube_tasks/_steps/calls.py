"""Carries out the steps, waits, spawns and output of one run of a handler. It exists only once the handler uses one of them."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Any, NoReturn

from .._errors import DanubeError, InvalidPayload
from .._step_errors import ChildFailed, StepFailed, StepRefused
from .._step_types import Child, Signal, Winner, decode_value
from .._task_id import Expected
from .._task_name import NO_SESSIONS
from .._transport.io import is_blocking, log, on_io
from .._values.sorted_sets import with_sorted_sets
from .._wire import Settle, Step, StepEntry
from .._workers.outcome import Failure, Held, Parked, of_exception
from .._workers.support import NO_WORKFLOWS
from .branches import Branches, OpenCall
from .child_schemas import ChildSchemas
from .children import failure_of, result_of, shared_dedup_key, spawn_steps
from .continuing import CONTINUE, Continuing, nearly_full
from .deferral_doubts import before_defer, before_withdrawal
from .deferrals import NO_WITHDRAWALS, is_use_of, unsupported_withdrawal
from .entries import check_name, failure_step, json_step
from .error_holds import ErrorHolds, as_misfit
from .fingerprint import fingerprint_of, fingerprint_of_items, hash_in
from .function import warn_of_opaque_arguments
from .gate import Gate
from .graph_nodes import GraphNodes
from .hidden_inputs import Identity
from .late import LateBranches
from .log import StepLog, check_size
from .origins import Origin, Origins
from .output_buffer import encode_chunk
from .park_answers import ParkAnswer, Progress, Reading
from .path import WITH_ACK, Call, has_written_name
from .policy import StepPolicy
from .questions import is_answer
from .race import Races
from .refused_tries import refusal_in
from .repeated_questions import RepeatedQuestions
from .replay import Need, SignalKey
from .store import StepStore
from .strict import INTERRUPTED, INTERRUPTED_MESSAGE
from .strict_calls import StrictCalls
from .tries import Tries
from .values import Trial
from .waits import Waits, misfit_of, timeout_of

WITH_ACK_LEN_MAX = 2 << 20
NO_DEFAULT: Any = type("NoDefault", (), {"__repr__": lambda self: "<no default>"})()

Build = Callable[[Sequence[Any]], Awaitable[list[Any]]]
"""A function that builds one message from the data of each child task."""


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
        self.nodes = GraphNodes(task, self.log.replay, self.is_workflow, is_quiet=bool(store.dry_run))
        self.returns_signals = self.is_workflow
        """Whether a cancelled `ctx.wait` leaves its signal for the next `ctx.wait` to receive."""
        self._task = task
        self._policy = policy
        self._holds_on_error = policy is not None and policy.holds_on_error
        self._store, self._replay, self._lock = store, self.log.replay, self.log.lock
        self._branches = Branches(task, self.log, main_branch, LateBranches(task, self.path, store, self.is_workflow), store)
        self._gate = Gate(task, self.log, self._branches, self.is_workflow, store, attempt)
        self._tries = Tries(task, self.log, store)
        self._waits = Waits(task, self.log, self._branches, store, self.is_workflow)
        self.error_holds = ErrorHolds(attempt, self.log, self._branches, store, is_successor)
        self.continuing = Continuing(self._replay, is_named)
        self.repeated_questions = RepeatedQuestions()
        self.schemas = ChildSchemas(store)
        self._unwaits: list[Any] = []
        self._origins = Origins()
        self._strict_calls = StrictCalls(self.log, self.is_dry_run)
        self._races = Races(task, self.log, self._branches, self._gate, self._origins, store)
        self._park_answer = ParkAnswer()
        self._waits_begun = 0
        self._patches: dict[str, bool] = {}
        self._with_ack: dict[str, list[Any]] = {}
        self._with_ack_len = 0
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
        with self._lock:
            return self._gate.mark()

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

    def ordered(self, value: Any) -> Any:
        """Sorts the sets in a value, so that each replay iterates them in the same order.

        A task that began on a plain worker is exempt, because it has already iterated them unsorted.
        """
        began = self._replay.began_as_workflow
        return with_sorted_sets(value) if (self.is_workflow if began is None else began) else value

    def check_outside_step(self, name: str) -> None:
        if outer := self.current:
            raise StepRefused(name, "Invalid", f'it is inside the step "{outer}", which a replay skips; call it from the handler')

    async def step(
        self,
        name: str,
        kind: Any,
        function: Callable[[], Awaitable[Any]],
        fingerprint: str = "",
        policy: StepPolicy | None = None,
        may_insert: bool = False,
        mark: int | None = None,
        has_named_function: Callable[[], bool] = bool,
        trial: Trial | None = None,
        identify: Callable[[], Identity] | None = None,
    ) -> Any:
        """Runs a step, or returns its recorded value.

        Without a `policy`, an error that is not permanent is raised without being recorded. With `may_insert`, the step runs even
        if it diverges from the step log. `has_named_function` is called only if the step differs from its entry, and `identify`
        only if it is strict or was recorded as such.
        """
        cause = None
        is_strict = policy is not None and policy.is_strict
        if is_strict and not self.is_workflow:
            raise StepRefused(name, "Invalid", "a strict step needs a workflow; use @workflow instead of @worker")
        identity = identify() if identify and is_strict else None
        choose = partial(self._strict_calls.fingerprint_of, name, fingerprint, identity, identify) if identify else None
        async with self._open("step", name):
            call = await self._ask("step", name, fingerprint, mark, choose)
            if name in self._strict_calls.names and identify and not call.is_repeat:
                self._strict_calls.check(name, call, identity or identify())
            if not (call.is_new or call.is_repeat):
                with self._lock:
                    self.path.compare(call, is_strict, has_named_function)
            while not (entry := self._replay.find("step", call.name)):
                try:
                    cause = await self._try(call, function, policy, may_insert)
                finally:
                    if identify and identity:
                        self._strict_calls.note_try(name, call, identity, identify())
            await self._races.take_turn(call, self._replay.end_of("step", call.name))
            if entry.is_failure:
                await self._branches.await_siblings()
        if entry.is_failure:
            raise self._failure_of(entry, cause) from cause
        complaint = f'the value of step "{call.name}" does not fit the return annotation of its function'
        value = self._decoded(call, entry, kind, complaint, trial)
        return with_sorted_sets(value) if kind is not Any and entry.is_workflow else value

    async def fail_try(self, name: str, error: Exception, fingerprint: str, is_permanent: bool) -> NoReturn:
        """Records a failed try of a step, after `release` has freed the step's name.

        Depending on the workflow's retry policy, it then parks the task until the next try, or raises `StepFailed`.
        """
        failure = of_exception(error)
        if isinstance(failure, Parked):
            raise failure
        failure = replace(failure, is_permanent=is_permanent or failure.is_permanent)
        async with self._open("step", name):
            call = await self._ask("step", name, fingerprint)
            await self.log.record(self._tries.entry_of(call, failure, self._policy), call)
            if not (entry := self._replay.find("step", call.name)):
                at_once = Need(call.name, wake_in_ms=1, is_backoff=True)
                await self._branches.until(lambda: self._replay.need_of_backoff(call.name) or at_once)
            await self._races.take_turn(call, self._replay.end_of("step", call.name))
        raise self._failure_of(entry, error) from error

    async def fingerprints(self) -> list[str]:
        """Returns the argument hashes (fingerprints) of the recorded steps and failed tries, in step log order."""
        await self._load()
        with self._lock:
            return self._replay.fingerprints()

    def release(self, name: str) -> None:
        """Frees the name of a step whose failure was not recorded, so that the next step can reuse it."""
        self._branches.release("step", name)
        with self._lock:
            self._replay.release("step", name)
            self.nodes.forget("step", name, is_replaced=True)
            self._tries.unrecorded.pop(name, None)

    async def sleep(self, name: str, duration_ms: int) -> None:
        async with self._open("sleep", name):
            self._waits_begun += 1
            call = await self._ask("sleep", name)
            if not self._has_result(call):
                await self._gate.admit(call)
                await self._record(json_step("sleep", call.name, {"ms": duration_ms}), call)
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
        async with self._open("wait", name, is_exclusive=not unique_name):
            self._waits_begun += 1
            call = await self._ask("wait", name)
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
            value = self._decoded(call, entry, kind, f'the signal for "{call.name}" does not fit its type')
            return Signal(entry.name, value if kind is Any else self.ordered(value))
        if may_time_out:
            return None
        raise self._raised_by("wait", call.name, timeout_of(call.name))

    async def race(self, calls: Sequence[Awaitable[Any]]) -> Winner[Any]:
        self._check_supported("race")
        self.check_outside_step("race")
        with self._lock:
            self.nodes.check_race(calls)
        self.returns_signals = True
        return await self._races.race(calls)

    async def patched(self, name: str) -> bool:
        check_name(name)
        async with self._open("patch", name, is_exclusive=False):
            await self._load()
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

    async def spawn(self, name: str, topic: str, items: Sequence[Any], expected: Expected, build: Build) -> list[Child[Any]]:
        children: list[Child[Any]] = []
        async with self._open("spawn", name):
            piece = first = await self._ask("spawn", name, fingerprint_of_items(items, topic))
            if len(items) > 1 and not self._has_result(first):
                self._check_room(first.name, len(items))
            pieces = 1
            unrecorded: Iterator[Any] | None = None
            while items or self._has_result(piece):
                if not self._has_result(piece):
                    unrecorded = unrecorded or await self._admit_children(piece, topic, items[len(children) :], build)
                    step = next(unrecorded)
                    step.name = piece.name
                    await self._record_children(step, piece, items[len(children) :], build)
                count = self._replay.find("spawn", piece.name).count
                children += [Child(piece.name, number, expected) for number in range(count)]
                if len(children) >= len(items):
                    break
                pieces += 1
                previous = piece
                piece = await self._ask("spawn", f"{first.name}/{pieces}", fingerprint_of_items([], topic))
                piece.is_inserted |= previous.is_inserted
            if len(children) > len(items):
                with self._lock:
                    self.path.shorten(first)
            elif len(items) > 1:
                self._warn_of_other_items(first)
            if unrecorded:
                await self._branches.restart_if_testing(first.name)
            await self._races.take_turn(piece, self._replay.end_of("spawn", piece.name))
        with self._lock:
            self.continuing.spawned(children)
        return children

    async def defer(self, name: str, topic: str, data: Any, endings: Sequence[str], build: Build) -> None:
        async with self._open("defer", name):
            call = await self._ask("defer", name, fingerprint_of([data], target=topic))
            if not self._has_result(call):
                with self._gate.preparing(call):
                    # An old broker would publish the deferred task at once.
                    if not await on_io(self._store.knows_workflows()):
                        raise StepRefused(call.name, "Unsupported", NO_WORKFLOWS)
                    messages = await build([data])
                step = Step(tag="defer", name=call.name, spawn={"topic": topic, "messages": messages, "on": endings})
                check_size(step)
                await self._gate.admit(call)
                if self._replay.deferrals.adds_to_inherited(call.name, call.stored_fingerprint) and not self._store.dry_run:
                    text = "task %s defers `%s` with other data than an earlier task of its chain; both will run"
                    log.warning(text, self._task, call.name)
                self._warn_of(partial(before_defer, self._replay, call))
                await self._record_children(step, call, [data], build)
                await self._branches.restart_if_testing(step.name)
            await self._races.take_turn(call, self._replay.end_of("defer", call.name))
        with self._lock:
            self._replay.deferrals.returned(self._replay.find("defer", call.name))

    async def withdraw_deferred(self, name: str) -> None:
        async with self._open("withdraw", name):
            fingerprint = fingerprint_of([], target=name)
            call = await self._ask("withdraw", name, fingerprint)
            # After a deploy, the entry with this number may precede a deferred task that this call must withdraw.
            while (entry := self._replay.find("withdraw", call.name)) and not call.is_repeat:
                if not self._replay.deferrals.has_returned_after(name, entry.index):
                    break
                call = await self._ask("withdraw", name, fingerprint)
            if not entry:
                try:
                    await self._withdraw(name, call)
                except StepRefused as refused:
                    # To fail the task could publish the very task that it withdraws.
                    if self.is_workflow and refused.type == "Unsupported":
                        call.objection = unsupported_withdrawal(name)
                        await self._gate.admit(call)
                    raise
            await self._races.take_turn(call, self._replay.end_of("withdraw", call.name))

    async def join(self, children: Sequence[Child[Any]], return_errors: bool, kind: Any) -> list[Any]:
        if not all(isinstance(child, Child) and self._replay.find("spawn", child.name) for child in children):
            raise TypeError("`join` takes what `spawn` or `spawn_many` has returned in this task")
        async with self._open("join", children[0].name if children else "join", is_exclusive=False):
            await self._races.enter_join(f"{children[0].name}:{children[0].number}" if children else "")
            await self._branches.until(lambda: self._replay.need_of_join(children))
            outcomes = [self._replay.outcome(child) for child in children]
            failures = list(map(failure_of, children, outcomes))
            if first := next(filter(None, failures), None):
                await self._record_failed_join(first)
            await self._races.take_turn(None, self._replay.end_of_join(outcomes, first.step if first else None))
            if first and not return_errors:
                await self._branches.await_siblings()
        with self._lock:
            self.continuing.joined(children)
        for failure in filter(None, failures):
            self._raised_by("join", failure.step, failure)
        if first and not return_errors:
            raise first
        ended = zip(children, outcomes, failures, strict=True)
        return [failure or self._result_of(child, outcome, kind) for child, outcome, failure in ended]

    async def submit_with_ack(self, topic: str, data: Any, build: Build) -> None:
        async with self._open("submit", WITH_ACK, is_exclusive=False):
            if not self.log.is_loaded:
                await self.log.load()
            mark = self.mark()
            (message,) = await build([data])
            check_size(Step(name=WITH_ACK, spawn={"topic": topic, "messages": [message]}))
            with self._lock:
                if self.nodes.is_repeat("submit", topic):
                    return
                if (total := self._with_ack_len + message.ByteSize()) > WITH_ACK_LEN_MAX:
                    reason = f"an ack carries at most {WITH_ACK_LEN_MAX} bytes of tasks; use `spawn_many`"
                    raise StepRefused(WITH_ACK, "StepTooLarge", reason)
                self._with_ack_len = total
                self.path.submit(mark)
                self._with_ack.setdefault(topic, []).append(message)

    async def should_continue(self) -> bool:
        async with self._open("long", "should_continue"):
            await self._load()
            with self._lock:
                answer, step = self.continuing.ask()
            if step is not None:
                # Concurrent durable calls are blocked while the result of `should_continue` is recorded. That gives the same
                # order as a replay, in which it returns at once.
                with self._branches.holding_turns():
                    await self.log.record(step)
            return answer

    async def continue_with(self, topic: str, build: Callable[[], Awaitable[Any]]) -> None:
        async with self._open(CONTINUE, CONTINUE):
            # The successor task's data is already fixed, so concurrent branches of the handler must not receive any more signals.
            with self._branches.holding_turns():
                await self._load()
                # An old broker would publish the successor as an ordinary child, and drop the waiting signals.
                if not await on_io(self._store.knows_workflows()):
                    raise StepRefused(CONTINUE, "Unsupported", NO_SESSIONS)
                message = await build()
            step = Step(tag=CONTINUE, name=CONTINUE, spawn={"topic": topic, "messages": [message], "is_successor": True})
            if (complaint := nearly_full(check_size(step))) and not self._store.dry_run:
                log.warning("task %s %s", self._task, complaint)
            self.continuing.successor = step
            self.path.has_successor = True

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
        self._check_supported(part)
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
            unwaits = [] if failure else self.continuing.unwaits()
        if complaint:
            log.warning("task %s %s", self._task, complaint)
        if unwaits:
            is_supported = await on_io(self._store.knows_workflows())
            self._unwaits = unwaits if is_supported else []

    def explain(self, failure: Failure) -> Failure:
        """Returns the failure with the name of the durable call that has raised it. Call it after `end`."""
        # Recording the final failure in the step log has reset the task's retry count. Mark the failure as permanent, so that the
        # broker does not retry the task.
        is_permanent = failure.is_permanent or self._has_failed_for_good or self.error_holds.is_accepted
        return replace(failure, step=self._origin.name if self._origin else "", is_permanent=is_permanent)

    def entries_for_ack(self) -> bytes:
        """Returns the log entries to store atomically with the ack, as a serialized `Settle`. Call it after `end`."""
        steps = list(self._unwaits)
        for topic, messages in self._with_ack.items():
            for step in spawn_steps("submit", topic, messages):
                step.name = self._replay.number("submit", WITH_ACK)
                steps.append(step)
        if self.continuing.successor is not None:
            steps.append(self.continuing.successor)
        settle = Settle()
        for index, step in enumerate(steps, self._replay.next_index):
            step.index = index
            step.is_workflow = self.is_workflow
            settle.records.add(range=self._store.range, step=step)
        return bytes(settle.SerializeToString())

    def _open(self, tag: str, name: str, is_exclusive: bool = True) -> AbstractAsyncContextManager[None]:
        if is_exclusive:
            check_name(name)
        self._check_supported(name)
        self.check_outside_step(name)
        self.continuing.check_not_continued(name)
        opened = OpenCall(self._branches, tag, name, is_exclusive)
        return self._races.track(opened) if self._races.contestants() else opened

    def _warn_of_caught_error(self) -> None:
        with self._lock:
            name = next(iter(self._tries.unrecorded), None)
        if name:
            text = 'task %s caught an unrecorded error of step "%s", which runs again at each delivery; catch it inside the step'
            log.warning(text, self._task, name)

    def _warn_of(self, find_warnings: Callable[[], list[str]]) -> None:
        with self._lock:
            warnings = [] if self.is_dry_run else find_warnings()
        for warning in warnings:
            log.warning("task %s %s", self._task, warning)

    def _has_result(self, call: Call) -> bool:
        return self._replay.find(call.kind, call.name) is not None

    async def _withdraw(self, name: str, call: Call) -> None:
        if not self._store.knows_withdrawals:
            raise StepRefused(call.name, "Unsupported", NO_WITHDRAWALS)
        await self._gate.admit(call)
        names = self._deferred_as(name, call.mark)
        self._warn_of(partial(before_withdrawal, self._replay, name, call.mark, set(names)))
        await self._record(Step(tag="withdraw", name=call.name, withdraws=names), call)

    def _deferred_as(self, name: str, mark: int) -> list[str]:
        """Returns the names of the entries that a withdrawal at `mark` applies to.

        One that an operator has accepted may come before recorded `defer` calls, which it must leave armed.
        """
        with self._lock:
            armed = self._replay.deferrals.armed
            ahead = {entry.name for entry in armed if entry.index > mark and self.path.is_unused(entry.tag, entry.name)}
            names = {*(entry.name for entry in armed), *self._store.deferred_names()} - ahead
        return sorted(numbered for numbered in names if is_use_of(name, numbered))

    def _warn_of_other_items(self, call: Call) -> None:
        recorded = hash_in(self._replay.find("spawn", call.name).fingerprint)
        if self.is_workflow and recorded and recorded != call.fingerprint and not self._store.dry_run:
            log.warning(
                "task %s gives `%s` other items than it has recorded, and gets the recorded children", self._task, call.name
            )

    def _check_room(self, name: str, children: int) -> None:
        """Refuses a fan-out up front if the step log cannot hold all its children.

        The broker would refuse only its last entries, after the children of the earlier entries have started.
        """
        if children > (room := self._replay.room_for_children()):
            advice = "give each child several items, or let children spawn the rest"
            raise StepRefused(name, "StepLogFull", f"the log has room for {room} children, not {children}; {advice}")

    def _check_supported(self, name: str) -> None:
        if self._store.unsupported:
            raise StepRefused(name, "Unsupported", self._store.unsupported)

    async def _load(self) -> None:
        if not self.log.is_loaded:
            with self._branches.holding_turns():
                await self.log.load()

    async def _ask(
        self, kind: str, name: str, fingerprint: str = "", mark: int | None = None, choose: Callable[[str], str] | None = None
    ) -> Call:
        """Begins a call. `choose` gets its numbered name, and returns the fingerprint to use instead."""
        await self._load()
        with self._lock:
            numbered, is_repeat = self.nodes.name(kind, name, fingerprint, self._replay.number)
            mark = self._gate.mark() if mark is None else mark
            if is_repeat and self._replay.find(kind, numbered):
                return Call(kind, numbered, mark, hash_in(fingerprint), is_new=False, is_repeat=True)
        if racing := self._races.current:
            await self._races.enter(racing, kind, numbered, partial(self._replay.take_back, kind, name, numbered))
        with self._lock:
            call = self.path.ask(kind, numbered, choose(numbered) if choose else fingerprint, mark)
        if racing:
            await self._races.block_if_cancelled(racing, call)
        return call

    async def _record(self, step: Any, call: Call | None = None) -> None:
        await self.log.record(step, call)
        await self._branches.restart_if_testing(step.name)

    async def _try(
        self, call: Call, function: Callable[[], Awaitable[Any]], policy: StepPolicy | None, may_insert: bool
    ) -> Exception | None:
        if self._replay.tries(call.name):
            call.is_new = False
            if self._holds_on_error and (refusal := refusal_in(self._replay.find("try", call.name), call.stored_fingerprint)):
                raise self._raised_by("step", call.name, refusal, is_recorded=False)
            # A deploy check skips the backoff, to find out now whether the step's next try would diverge from the step log.
            if not self._store.dry_run:
                await self._branches.until(lambda: self._replay.need_of_backoff(call.name))
        await self._gate.admit(call, may_insert)
        if self._store.dry_run:
            await self._branches.until(lambda: Need(call.name))
        is_strict = self.is_workflow and policy is not None and (policy.is_strict or self.path.has_start(call))
        if is_strict and self.path.is_interrupted(call):
            await self._record(self._tries.entry_of(call, Failure(INTERRUPTED, INTERRUPTED_MESSAGE), policy), call)
            return None
        if self.path.renames.needs_entry() and self._store.is_durable and has_written_name(call):
            await self.log.record_names(call)
        if is_strict:
            await self.log.record(json_step("again", call.name, self._strict_calls.start_value(call)), call)
        try:
            cause = await self._tries.run(call, function, policy, outlasts_refusal=self._holds_on_error and not is_strict)
        except Exception as error:
            self._raised_by("step", call.name, error, is_recorded=False)
            raise
        await self._branches.restart_if_testing(call.name)
        return cause

    def _failure_of(self, entry: Any, cause: Exception | None) -> Exception:
        failure = json.loads(entry.value)
        failed = StepFailed(entry.name, failure["type"], failure["message"])
        failed.tries = failure.get("tries", 1)
        failed.traceback = failure.get("traceback", "")
        if failed.traceback and cause is None:
            failed.add_note(f"In the step:\n{failed.traceback.rstrip()}")
        return self._raised_by("step", entry.name, failed)

    def _raised_by(self, tag: str, name: str, error: Exception, is_recorded: bool = True) -> Exception:
        self._origins.add(error, Origin(tag, name, is_recorded, self.path.calls))
        return error

    def _decoded(self, call: Call, entry: Any, kind: Any, complaint: str, trial: Trial | None = None) -> Any:
        payload = entry.value
        with self._lock:
            self.continuing.received(call.kind, call.name, len(payload))
        try:
            return trial.result() if trial and trial.is_of(entry) else decode_value(payload, entry.content_type, kind)
        except InvalidPayload as error:
            raise self._misfit(call.kind, call.name, f"{complaint}: {error}") from None

    def _result_of(self, child: Child[Any], outcome: Any, kind: Any) -> Any:
        try:
            return self.ordered(result_of(child, outcome, kind))
        except InvalidPayload as error:
            raise self._misfit("join", child.name, str(error)) from None

    def _misfit(self, tag: str, name: str, message: str) -> Exception:
        if self._store.dry_run:
            self._store.dry_run.misfit(tag, name, message)
        return self._raised_by(tag, name, as_misfit(InvalidPayload(message)), is_recorded=False)

    async def _admit_children(self, call: Call, topic: str, items: Sequence[Any], build: Build) -> Iterator[Any]:
        """Returns the step log entries that spawn the child tasks, or raises `Held` if the spawn diverges from the log.

        `StepRefused` takes precedence over `Held`, so that a handler that has caught it gets it again on a replay.
        """
        with self._gate.preparing(call):
            messages = await build(items)
        if key := shared_dedup_key(messages):
            complaint = f"several children have the dedup key {key!r}, so only one would run; spawn each with its own key"
            if self.is_workflow:
                raise StepRefused(call.name, "Invalid", complaint)
            log.warning('task %s, spawn "%s": %s', self._task, call.name, complaint)
        steps = list(spawn_steps("spawn", topic, messages))
        steps[0].name = call.name
        check_size(steps[0])
        await self._gate.admit(call)
        return iter(steps)

    async def _record_children(self, step: Any, call: Call, items: Sequence[Any], build: Build) -> None:
        """Records an entry with the messages of the first `items`, and builds them again if their schema was outdated."""
        try:
            await self.log.record(step, call)
        except StepRefused:
            if not await self.schemas.were_outdated(step.spawn.topic):
                raise
            messages = await build(items[: len(step.spawn.messages)])
            del step.spawn.messages[:]
            step.spawn.messages.extend(messages)
            await self.log.record(step, call)

    async def _record_failed_join(self, failed: ChildFailed) -> None:
        """Records that a join has found a failed child. An operator's retry of the task truncates the log at that entry."""
        with self._lock:
            is_new = self._replay.use("join", failed.step) and not self._replay.find("join", failed.step)
        if is_new:
            await self._record(failure_step("join", failed.step, failed.type or failed.state, failed.message))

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
