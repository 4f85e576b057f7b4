"""Carries out the calls that start, await or withdraw other tasks: spawns, joins, deferrals and submits with the ack."""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import Any

from .._errors import InvalidPayload
from .._step_errors import ChildFailed, StepRefused
from .._step_types import Child
from .._task_id import Expected
from .._transport.io import log
from .._wire import Step
from .child_schemas import ChildSchemas
from .children import failure_of, result_of, shared_dedup_key, spawn_steps
from .deferral_doubts import before_defer, before_withdrawal
from .deferrals import is_use_of
from .entries import failure_step
from .fingerprint import fingerprint_of, fingerprint_of_items, hash_in
from .log import check_size
from .path import WITH_ACK, Call
from .tracker import CallTracker

WITH_ACK_LEN_MAX = 2 << 20

Build = Callable[[Sequence[Any]], Awaitable[list[Any]]]
"""A function that builds one message from the data of each child task."""


class ChildCalls:
    def __init__(self, calls: CallTracker) -> None:
        self._calls = calls
        self._store = calls.store
        self._log = calls.log
        self._replay = calls.log.replay
        self._lock = calls.log.lock
        self._path = calls.path
        self._branches = calls.branches
        self._gate = calls.gate
        self._races = calls.races
        self._with_ack: dict[str, list[Any]] = {}
        self._with_ack_len = 0
        self.schemas = ChildSchemas(calls.store)

    async def spawn(self, name: str, topic: str, items: Sequence[Any], expected: Expected, build: Build) -> list[Child[Any]]:
        children: list[Child[Any]] = []
        async with self._calls.open("spawn", name):
            piece = first = await self._calls.ask("spawn", name, fingerprint_of_items(items, topic))
            if len(items) > 1 and not self._calls.has_result(first):
                self._check_room(first.name, len(items))
            pieces = 1
            unrecorded: Iterator[Any] | None = None
            while items or self._calls.has_result(piece):
                if not self._calls.has_result(piece):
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
                piece = await self._calls.ask("spawn", f"{first.name}/{pieces}", fingerprint_of_items([], topic))
                piece.is_inserted |= previous.is_inserted
            if len(children) > len(items):
                with self._lock:
                    self._path.shorten(first)
            elif len(items) > 1:
                self._warn_of_other_items(first)
            if unrecorded:
                await self._branches.restart_if_testing(first.name)
            await self._races.take_turn(piece, self._replay.end_of("spawn", piece.name))
        with self._lock:
            self._calls.continuing.spawned(children)
        return children

    async def defer(self, name: str, topic: str, data: Any, endings: Sequence[str], build: Build) -> None:
        async with self._calls.open("defer", name):
            call = await self._calls.ask("defer", name, fingerprint_of([data], target=topic))
            if not self._calls.has_result(call):
                with self._gate.preparing(call):
                    messages = await build([data])
                step = Step(tag="defer", name=call.name, spawn={"topic": topic, "messages": messages, "on": endings})
                check_size(step)
                await self._gate.admit(call)
                if self._replay.deferrals.adds_to_inherited(call.name, call.stored_fingerprint) and not self._store.dry_run:
                    text = "task %s defers `%s` with other data than an earlier task of its chain; both will run"
                    log.warning(text, self._calls.task, call.name)
                self._calls.warn_of(partial(before_defer, self._replay, call))
                await self._record_children(step, call, [data], build)
                await self._branches.restart_if_testing(step.name)
            await self._races.take_turn(call, self._replay.end_of("defer", call.name))
        with self._lock:
            self._replay.deferrals.returned(self._replay.find("defer", call.name))

    async def withdraw_deferred(self, name: str) -> None:
        async with self._calls.open("withdraw", name):
            fingerprint = fingerprint_of([], target=name)
            call = await self._calls.ask("withdraw", name, fingerprint)
            # After a deploy, the entry with this number may precede a deferred task that this call must withdraw.
            while (entry := self._replay.find("withdraw", call.name)) and not call.is_repeat:
                if not self._replay.deferrals.has_returned_after(name, entry.index):
                    break
                call = await self._calls.ask("withdraw", name, fingerprint)
            if not entry:
                await self._withdraw(name, call)
            await self._races.take_turn(call, self._replay.end_of("withdraw", call.name))

    async def join(self, children: Sequence[Child[Any]], return_errors: bool, kind: Any) -> list[Any]:
        if not all(isinstance(child, Child) and self._replay.find("spawn", child.name) for child in children):
            raise TypeError("`join` takes what `spawn` or `spawn_many` has returned in this task")
        async with self._calls.open("join", children[0].name if children else "join", is_exclusive=False):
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
            self._calls.continuing.joined(children)
        for failure in filter(None, failures):
            self._calls.raised_by("join", failure.step, failure)
        if first and not return_errors:
            raise first
        ended = zip(children, outcomes, failures, strict=True)
        return [failure or self.result_of(child, outcome, kind) for child, outcome, failure in ended]

    async def submit_with_ack(self, topic: str, data: Any, build: Build) -> None:
        async with self._calls.open("submit", WITH_ACK, is_exclusive=False):
            if not self._log.is_loaded:
                await self._log.load()
            mark = self._calls.mark()
            (message,) = await build([data])
            check_size(Step(name=WITH_ACK, spawn={"topic": topic, "messages": [message]}))
            with self._lock:
                if self._calls.nodes.is_repeat("submit", topic):
                    return
                if (total := self._with_ack_len + message.ByteSize()) > WITH_ACK_LEN_MAX:
                    reason = f"an ack carries at most {WITH_ACK_LEN_MAX} bytes of tasks; use `spawn_many`"
                    raise StepRefused(WITH_ACK, "StepTooLarge", reason)
                self._with_ack_len = total
                self._path.submit(mark)
                self._with_ack.setdefault(topic, []).append(message)

    def entries_for_ack(self) -> list[Any]:
        """Returns the entries with the tasks of `submit_with_ack`."""
        steps = [step for topic, messages in self._with_ack.items() for step in spawn_steps("submit", topic, messages)]
        for step in steps:
            step.name = self._replay.number("submit", WITH_ACK)
        return steps

    def result_of(self, child: Child[Any], outcome: Any, kind: Any) -> Any:
        try:
            return self._calls.ordered(result_of(child, outcome, kind))
        except InvalidPayload as error:
            raise self._calls.misfit("join", child.name, str(error)) from None

    async def _withdraw(self, name: str, call: Call) -> None:
        await self._gate.admit(call)
        names = self._deferred_as(name, call.mark)
        self._calls.warn_of(partial(before_withdrawal, self._replay, name, call.mark, set(names)))
        await self._calls.record(Step(tag="withdraw", name=call.name, withdraws=names), call)

    def _deferred_as(self, name: str, mark: int) -> list[str]:
        """Returns the names of the entries that a withdrawal at `mark` applies to.

        One that an operator has accepted may come before recorded `defer` calls, which it must leave armed.
        """
        with self._lock:
            armed = self._replay.deferrals.armed
            ahead = {entry.name for entry in armed if entry.index > mark and self._path.is_unused(entry.tag, entry.name)}
            names = {*(entry.name for entry in armed), *self._store.deferred_names()} - ahead
        return sorted(numbered for numbered in names if is_use_of(name, numbered))

    def _warn_of_other_items(self, call: Call) -> None:
        recorded = hash_in(self._replay.find("spawn", call.name).fingerprint)
        if self._calls.is_workflow and recorded and recorded != call.fingerprint and not self._store.dry_run:
            log.warning(
                "task %s gives `%s` other items than it has recorded, and gets the recorded children", self._calls.task, call.name
            )

    def _check_room(self, name: str, children: int) -> None:
        """Refuses a fan-out up front if the step log cannot hold all its children.

        The broker would refuse only its last entries, after the children of the earlier entries have started.
        """
        if children > (room := self._replay.room_for_children()):
            advice = "give each child several items, or let children spawn the rest"
            raise StepRefused(name, "StepLogFull", f"the log has room for {room} children, not {children}; {advice}")

    async def _admit_children(self, call: Call, topic: str, items: Sequence[Any], build: Build) -> Iterator[Any]:
        """Returns the step log entries that spawn the child tasks, or raises `Held` if the spawn diverges from the log.

        `StepRefused` takes precedence over `Held`, so that a handler that has caught it gets it again on a replay.
        """
        with self._gate.preparing(call):
            messages = await build(items)
        if key := shared_dedup_key(messages):
            complaint = f"several children have the dedup key {key!r}, so only one would run; spawn each with its own key"
            if self._calls.is_workflow:
                raise StepRefused(call.name, "Invalid", complaint)
            log.warning('task %s, spawn "%s": %s', self._calls.task, call.name, complaint)
        steps = list(spawn_steps("spawn", topic, messages))
        steps[0].name = call.name
        check_size(steps[0])
        await self._gate.admit(call)
        return iter(steps)

    async def _record_children(self, step: Any, call: Call, items: Sequence[Any], build: Build) -> None:
        """Records an entry with the messages of the first `items`, and builds them again if their schema was outdated."""
        try:
            await self._log.record(step, call)
        except StepRefused:
            if not await self.schemas.were_outdated(step.spawn.topic):
                raise
            messages = await build(items[: len(step.spawn.messages)])
            del step.spawn.messages[:]
            step.spawn.messages.extend(messages)
            await self._log.record(step, call)

    async def _record_failed_join(self, failed: ChildFailed) -> None:
        """Records that a join has found a failed child. An operator's retry of the task truncates the log at that entry."""
        with self._lock:
            is_new = self._replay.use("join", failed.step) and not self._replay.find("join", failed.step)
        if is_new:
            await self._calls.record(failure_step("join", failed.step, failed.type or failed.state, failed.message))
