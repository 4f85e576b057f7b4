"""Begins, names and records the durable calls of one run of a handler. All kinds of calls share it."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any

from .._errors import InvalidPayload
from .._step_errors import StepRefused
from .._step_types import decode_value
from .._transport.io import log
from .._values.sorted_sets import with_sorted_sets
from .branches import Branches, OpenCall
from .continuing import Continuing
from .entries import check_name
from .error_holds import as_misfit
from .fingerprint import hash_in
from .gate import Gate
from .graph_nodes import GraphNodes
from .late import LateBranches
from .log import StepLog
from .origins import Origin, Origins
from .path import Call
from .race import Races
from .store import StepStore
from .tries import Tries
from .values import Trial


class CallTracker:
    def __init__(
        self, task: str, attempt: int, store: StepStore, step_log: StepLog, main_branch: int, is_workflow: bool, is_named: bool
    ) -> None:
        self.task = task
        self.store = store
        self.log = step_log
        self.is_workflow = is_workflow
        self.path = step_log.replay.path
        self.nodes = GraphNodes(task, step_log.replay, is_workflow, is_quiet=bool(store.dry_run))
        self.branches = Branches(task, step_log, main_branch, LateBranches(task, self.path, store, is_workflow), store)
        self.gate = Gate(task, step_log, self.branches, is_workflow, store, attempt)
        self.tries = Tries(task, step_log, store)
        self.continuing = Continuing(step_log.replay, is_named)
        self.origins = Origins()
        self.races = Races(task, step_log, self.branches, self.gate, self.origins, store)
        self._replay = step_log.replay
        self._lock = step_log.lock

    def open(self, tag: str, name: str, is_exclusive: bool = True) -> AbstractAsyncContextManager[None]:
        if is_exclusive:
            check_name(name)
        self.check_supported(name)
        self.check_outside_step(name)
        self.continuing.check_not_continued(name)
        opened = OpenCall(self.branches, tag, name, is_exclusive)
        return self.races.track(opened) if self.races.contestants() else opened

    async def ask(
        self, kind: str, name: str, fingerprint: str = "", mark: int | None = None, choose: Callable[[str], str] | None = None
    ) -> Call:
        """Begins a call. `choose` gets its numbered name, and returns the fingerprint to use instead."""
        await self.load()
        with self._lock:
            numbered, is_repeat = self.nodes.name(kind, name, fingerprint, self._replay.number)
            mark = self.gate.mark() if mark is None else mark
            if is_repeat and self._replay.find(kind, numbered):
                return Call(kind, numbered, mark, hash_in(fingerprint), is_new=False, is_repeat=True)
        if racing := self.races.current:
            await self.races.enter(racing, kind, numbered, partial(self._replay.take_back, kind, name, numbered))
        with self._lock:
            call = self.path.ask(kind, numbered, choose(numbered) if choose else fingerprint, mark)
        if racing:
            await self.races.block_if_cancelled(racing, call)
        return call

    async def load(self) -> None:
        if not self.log.is_loaded:
            with self.branches.holding_turns():
                await self.log.load()

    async def record(self, step: Any, call: Call | None = None) -> None:
        await self.log.record(step, call)
        await self.branches.restart_if_testing(step.name)

    def has_result(self, call: Call) -> bool:
        return self._replay.find(call.kind, call.name) is not None

    def warn_of(self, find_warnings: Callable[[], list[str]]) -> None:
        with self._lock:
            warnings = [] if self.store.dry_run else find_warnings()
        for warning in warnings:
            log.warning("task %s %s", self.task, warning)

    def check_supported(self, name: str) -> None:
        if self.store.unsupported:
            raise StepRefused(name, "Unsupported", self.store.unsupported)

    def raised_by(self, tag: str, name: str, error: Exception, is_recorded: bool = True) -> Exception:
        self.origins.add(error, Origin(tag, name, is_recorded, self.path.calls))
        return error

    def decoded(self, call: Call, entry: Any, kind: Any, complaint: str, trial: Trial | None = None) -> Any:
        payload = entry.value
        with self._lock:
            self.continuing.received(call.kind, call.name, len(payload))
        try:
            return trial.result() if trial and trial.is_of(entry) else decode_value(payload, entry.content_type, kind)
        except InvalidPayload as error:
            raise self.misfit(call.kind, call.name, f"{complaint}: {error}") from None

    def misfit(self, tag: str, name: str, message: str) -> Exception:
        if self.store.dry_run:
            self.store.dry_run.misfit(tag, name, message)
        return self.raised_by(tag, name, as_misfit(InvalidPayload(message)), is_recorded=False)

    def mark(self) -> int:
        with self._lock:
            return self.gate.mark()

    def check_outside_step(self, name: str) -> None:
        if outer := self.tries.current:
            raise StepRefused(name, "Invalid", f'it is inside the step "{outer}", which a replay skips; call it from the handler')

    def ordered(self, value: Any) -> Any:
        """Sorts the sets in a value, so that each replay iterates them in the same order.

        A task that began on a plain worker is exempt, because it has already iterated them unsorted.
        """
        began = self._replay.began_as_workflow
        return with_sorted_sets(value) if (self.is_workflow if began is None else began) else value
