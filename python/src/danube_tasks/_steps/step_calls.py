"""Runs a step as often as its policy allows, or returns its recorded value."""

import json
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from typing import Any, NoReturn

from .._step_errors import StepFailed, StepRefused
from .._values.sorted_sets import with_sorted_sets
from .._workers.outcome import Failure, Parked, of_exception
from .entries import json_step
from .exact import HiddenTexts
from .hidden_inputs import Identity
from .outer_scope import OuterScope
from .path import Call, has_written_name
from .policy import StepPolicy
from .refused_tries import refusal_in
from .replay import Need
from .strict import INTERRUPTED, INTERRUPTED_MESSAGE
from .strict_calls import StrictCalls
from .tracker import CallTracker
from .values import Trial


class StepCalls:
    """`policy` has a workflow's step defaults, and is None for a plain worker."""

    def __init__(self, calls: CallTracker, policy: StepPolicy | None) -> None:
        self._calls = calls
        self._store = calls.store
        self._log = calls.log
        self._replay = calls.log.replay
        self._lock = calls.log.lock
        self._path = calls.path
        self._branches = calls.branches
        self._gate = calls.gate
        self._races = calls.races
        self._tries = calls.tries
        self._policy = policy
        self._holds_on_error = policy is not None and policy.holds_on_error
        self._outer = OuterScope(policy.handler if policy else None)
        self._texts = HiddenTexts()
        self._strict_calls = StrictCalls(calls.log, self._outer, self._texts, calls.store.dry_run is not None)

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
        identify_in: Callable[[OuterScope, HiddenTexts], Identity] | None = None,
    ) -> Any:
        """Runs a step, or returns its recorded value.

        Without a `policy`, an error that is not permanent is raised without being recorded. With `may_insert`, the step runs even
        if it diverges from the step log. `has_named_function` is called only if the step differs from its entry, and
        `identify_in` only if it is strict or was recorded as such.
        """
        cause = None
        is_strict = policy is not None and policy.is_strict
        if is_strict and not self._calls.is_workflow:
            raise StepRefused(name, "Invalid", "a strict step needs a workflow; use @workflow instead of @worker")
        identify = partial(identify_in, self._outer, self._texts) if identify_in else None
        identity = identify() if identify and is_strict else None
        choose = partial(self._strict_calls.fingerprint_of, name, fingerprint, identity, identify) if identify else None
        async with self._calls.open("step", name):
            call = await self._calls.ask("step", name, fingerprint, mark, choose)
            if name in self._strict_calls.names and identify and not call.is_repeat:
                identity = identity or identify()
                self._strict_calls.check(name, call, identity, identify)
            if not (call.is_new or call.is_repeat):
                with self._lock:
                    self._path.compare(call, is_strict, has_named_function)
            watch = partial(self._strict_calls.watch_try, name, call, identity, identify) if identify and identity else None
            while not (entry := self._replay.find("step", call.name)):
                cause = await self._try(call, function, policy, may_insert, watch)
            if identity and entry.is_failure and cause is None:
                self._strict_calls.note_failure(name, identity, entry)
            await self._races.take_turn(call, self._replay.end_of("step", call.name))
            if entry.is_failure:
                await self._branches.await_siblings()
        if entry.is_failure:
            raise self._failure_of(entry, cause) from cause
        complaint = f'the value of step "{call.name}" does not fit the return annotation of its function'
        value = self._calls.decoded(call, entry, kind, complaint, trial)
        return with_sorted_sets(value) if kind is not Any and entry.is_workflow else value

    async def fail_try(self, name: str, error: Exception, fingerprint: str, is_permanent: bool) -> NoReturn:
        """Records a failed try of a step, after `release` has freed the step's name.

        Depending on the workflow's retry policy, it then parks the task until the next try, or raises `StepFailed`.
        """
        failure = of_exception(error)
        if isinstance(failure, Parked):
            raise failure
        failure = replace(failure, is_permanent=is_permanent or failure.is_permanent)
        async with self._calls.open("step", name):
            call = await self._calls.ask("step", name, fingerprint)
            await self._log.record(self._tries.entry_of(call, failure, self._policy), call)
            if not (entry := self._replay.find("step", call.name)):
                at_once = Need(call.name, wake_in_ms=1, is_backoff=True)
                await self._branches.until(lambda: self._replay.need_of_backoff(call.name) or at_once)
            await self._races.take_turn(call, self._replay.end_of("step", call.name))
        raise self._failure_of(entry, error) from error

    async def fingerprints(self) -> list[str]:
        """Returns the argument hashes (fingerprints) of the recorded steps and failed tries, in step log order."""
        await self._calls.load()
        with self._lock:
            return self._replay.fingerprints()

    def release(self, name: str) -> None:
        """Frees the name of a step whose failure was not recorded, so that the next step can reuse it."""
        self._branches.release("step", name)
        with self._lock:
            self._replay.release("step", name)
            self._calls.nodes.forget("step", name, is_replaced=True)
            self._tries.unrecorded.pop(name, None)

    async def _try(
        self,
        call: Call,
        function: Callable[[], Awaitable[Any]],
        policy: StepPolicy | None,
        may_insert: bool,
        watch: Callable[[], Callable[[], None]] | None,
    ) -> Exception | None:
        if self._replay.tries(call.name):
            call.is_new = False
            if self._holds_on_error and (refusal := refusal_in(self._replay.find("try", call.name), call.stored_fingerprint)):
                raise self._calls.raised_by("step", call.name, refusal, is_recorded=False)
            # A deploy check skips the backoff, to find out now whether the step's next try would diverge from the step log.
            if not self._store.dry_run:
                needs_replay = call.name in self._strict_calls.with_changed_inputs
                at_once = Need(call.name, wake_in_ms=1, is_backoff=True) if needs_replay else None
                await self._branches.until(lambda: self._replay.need_of_backoff(call.name) or at_once)
        await self._gate.admit(call, may_insert)
        if self._store.dry_run:
            await self._branches.until(lambda: Need(call.name))
        is_strict = self._calls.is_workflow and policy is not None and (policy.is_strict or self._path.has_start(call))
        if is_strict and self._path.is_interrupted(call):
            await self._calls.record(self._tries.entry_of(call, Failure(INTERRUPTED, INTERRUPTED_MESSAGE), policy), call)
            return None
        if self._path.renames.needs_entry() and self._store.is_durable and has_written_name(call):
            await self._log.record_names(call)
        if is_strict:
            await self._log.record(json_step("again", call.name, self._strict_calls.start_value(call)), call)
        on_end = watch() if watch else None
        try:
            cause = await self._tries.run(call, function, policy, self._holds_on_error and not is_strict, on_end)
        except Exception as error:
            self._calls.raised_by("step", call.name, error, is_recorded=False)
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
        return self._calls.raised_by("step", entry.name, failed)
