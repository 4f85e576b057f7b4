"""Replays one task as its next delivery would, up to the first step that would run, and returns the problems found."""

from .._current import CurrentTask
from .._errors import InvalidPayload
from .._middleware import Chain, handler_middleware
from .._step_errors import ChildFailed, StepFailed, WaitTimeout
from .._steps.branches import current_branch
from .._steps.deferrals import Deferrals
from .._steps.error_holds import can_be_fixed
from .._steps.path import KINDS_WITH_EFFECTS, shown_kind, unnumbered
from .._steps.replay import Replay
from .._transport.io import block, in_thread
from .._worker import Worker
from .._workers.call import run_blocking_to_end, run_to_end
from .._workers.outcome import Failure, Held, Parked, of_exception
from .context import DryClient, DryContext, NeedsBroker
from .deploy import Deploy
from .report import Finding, Kind
from .unfinished import Unfinished

_NEEDS_BROKER = "the handler needs a response from the broker outside a step"
_UNKNOWN_STEP = "is running or was interrupted, so its current step is unknown; do not rename or patch that step"
_HOLDS_LATER = "it is held at any new call that may be this one under another name"
_OLD_QUEUE = "keep a worker on that queue until these tasks have ended"
_LEFT_SIGNAL = "if that code has skipped it for its type, resume the task after the deploy, or send a corrected signal"
_SUBJECTS = {"step": "the value of step", "wait": "the signal for", "signal": "a signal", "join": "a result of"}
# The errors by which a handler learns of a failure that is in the step log. The deployed code gets them too.
_RECORDED_ERRORS = (StepFailed, ChildFailed, WaitTimeout)


async def replay(worker: Worker, task: Unfinished, deploy: Deploy | None = None) -> list[Finding]:
    run = _DryRun(worker, task, deploy or Deploy())
    error = await (in_thread(run.call_blocking) if worker.is_blocking else run.call())
    return [*run.findings(error), *run.left_signals(), *run.unknown_step(task.exported.state)]


class _Observer:
    def __init__(self, client: DryClient, is_parked: bool) -> None:
        self.divergences: list[str] = []
        self.misfits: list[Finding] = []
        self._client = client
        self._is_parked = is_parked

    def diverged(self, reason: str) -> None:
        # The check aborts a handler that needs a broker. That looks like a divergence from the step log, but is not one.
        if not self._client.has_needed_broker:
            self.divergences.append(reason)

    def misfit(self, tag: str, name: str, message: str) -> None:
        # An ill-typed signal is only a warning if the task is still parked, which shows that the deployed code skips it too.
        kind = Kind.WARNING if tag == "signal" and self._is_parked else Kind.MISFIT
        self.misfits.append(Finding(kind, f"{_SUBJECTS[tag]} `{unnumbered(name)}` does not fit its type", message))


class _DryRun:
    """The replay of one task. Middleware runs, since the handler may depend on it, but without a span or a Sentry scope."""

    def __init__(self, worker: Worker, task: Unfinished, deploy: Deploy) -> None:
        self._worker = worker
        self._task = task
        self._deploy = deploy
        self._client = DryClient()
        self._observer = _Observer(self._client, task.exported.state == "parked")
        self._ctx = DryContext(task, self._client, self._observer)

    async def call(self) -> BaseException | None:
        try:
            await self._load()
            with CurrentTask(self._ctx), Chain() as chain:
                chain.enter_all(handler_middleware, self._ctx)
                chain.result = await run_to_end(self._worker, self._ctx)
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            return error
        return None

    def call_blocking(self) -> BaseException | None:
        try:
            block(self._load())
            with CurrentTask(self._ctx), Chain() as chain:
                chain.enter_all(handler_middleware, self._ctx)
                chain.result = run_blocking_to_end(self._worker, self._ctx)
        except BaseException as error:
            return error
        return None

    async def _load(self) -> None:
        """Loads the step log up front, since a plain worker whose new code makes no durable call would never read it."""
        self._ctx._main_branch = current_branch()
        self._ctx._follow(self._worker._policy)
        await self._ctx._own_steps().log.load()

    def findings(self, error: BaseException | None) -> list[Finding]:
        misfits = self._observer.misfits
        # If a handler fails before the end of its step log, `Held` is raised, with the handler's error as its context.
        cause = error.__context__ if isinstance(error, Held) else error
        if isinstance(cause, InvalidPayload) and any(finding.kind is Kind.MISFIT for finding in misfits):
            return misfits
        return [*misfits, *self._path_findings(cause)]

    def left_signals(self) -> list[Finding]:
        """Warns of each signal that the new code takes, although the task has skipped it or parked without it."""
        log = self._ctx._own_steps().log.replay
        # Release 0.3.0 records no skips.
        is_parked = self._task.exported.state == "parked"
        names = [key.name for key in self._ctx.new_signals() if is_parked or log.skips.has(log.signal(key), key.number)]
        return [
            Finding(Kind.WARNING, f"would take a signal `{name}` that the deployed code has left", _LEFT_SIGNAL) for name in names
        ]

    def unknown_step(self, state: str) -> list[Finding]:
        may_be_lost = state != "parked" and self._ctx._own_steps().log.replay.may_have_lost_step(self._ctx.attempt)
        return [Finding(Kind.WARNING, _UNKNOWN_STEP)] if state == "running" or may_be_lost else []

    def _path_findings(self, error: BaseException | None) -> list[Finding]:
        log = self._ctx._own_steps().log.replay
        outcome = None if error is None or self._client.has_needed_broker else of_exception(error)
        failure = outcome if isinstance(outcome, Failure) else None
        unreached = log.path.unreached()
        is_workflow = self._worker.is_workflow
        if reasons := self._observer.divergences:
            kind = Kind.HELD if is_workflow else Kind.REPEATS
            return [Finding(kind, reason, failure.reason if failure else "") for reason in reasons]
        # The task counts as unchecked if it needed a broker before the end of its log, or if its handler caught `NeedsBroker` and
        # went on without the response.
        if self._client.has_needed_broker and (unreached or not isinstance(error, NeedsBroker)):
            return [Finding(Kind.UNCHECKED, _NEEDS_BROKER)]
        if failure and (unreached or not (failure.is_retry or _is_recorded(error))):
            if self._worker.on_error == "hold" and error and can_be_fixed(error):
                return [Finding(Kind.HELD, f"would fail with {failure.type}", failure.message)]
            return [Finding(Kind.FAILS, failure.type, failure.message)]
        awaits_answer = isinstance(outcome, Parked) and outcome._wait is None
        if reason := _hold_after_wait(log, awaits_answer) or log.path.later_hold() or log.path.submit_hold():
            return [Finding(Kind.HELD_LATER if is_workflow else Kind.REPEATS, reason)]
        # If the replay has not reached a call in the step log, the new code has removed that call or makes it later. The replay
        # cannot tell whether it was also renamed.
        warnings = []
        awaited = self._dropped_by_retry()
        for call_kind, name in unreached:
            kind = Kind.SKIPS if self._deploy.fails_on_skipped and name not in awaited else Kind.WARNING
            reason = f"does not reach its recorded {shown_kind(call_kind)}`{log.path.labels.of(name)}`"
            warnings.append(Finding(kind, reason, _HOLDS_LATER if is_workflow and call_kind in KINDS_WITH_EFFECTS else ""))
        warnings += self._stranded_deferrals()
        # Changed step arguments may be harmless, as with an edited LLM prompt. But if they come from a reordered loop, the task
        # is put on hold once the loop reaches an item that it has already processed.
        for name in log.path.changed_arguments:
            reason = f"calls `{log.path.labels.of(name)}` with other arguments than it has recorded"
            warnings.append(Finding(Kind.WARNING, reason))
        warnings += [Finding(Kind.WARNING, reason) for reason in log.path.patch_doubts()]
        # A step that may have been renamed is only a warning: the replay has stopped before it, and the task may never reach it.
        if log.path.renames.are_possible:
            for reason in filter(None, map(log.path.rename_to, dict.fromkeys(log.path.renames.names))):
                warnings.append(Finding(Kind.WARNING, f"may be held later: {reason}"))
        return warnings

    def _dropped_by_retry(self) -> set[str]:
        """Returns the names of the calls that an operator's retry runs again. Unchanged code may reach them much later."""
        latest = {entry.name: entry for entry in self._task.entries if entry.kind in ("step", "spawn") and entry.tag != "key"}
        return {name for name, entry in latest.items() if entry.tag == "again" and not entry.attempt}

    def _stranded_deferrals(self) -> list[Finding]:
        """Warns of each deferred task whose queue the new code neither defers to nor has a worker for."""
        warnings = []
        for entry in Deferrals(self._task.entries).armed:
            if entry.topic not in self._ctx.deferral_queues and not self._deploy.serves(entry.topic):
                reason = f"has deferred `{unnumbered(entry.name)}` to {entry.topic}, which the checked code does not use"
                warnings.append(Finding(Kind.WARNING, reason, _OLD_QUEUE))
        return warnings


def _hold_after_wait(log: Replay, awaits_answer: bool) -> str | None:
    """Returns why a code change may put the parked task on hold once it resumes, or None.

    A join, a sleep and `ctx.park` write no step log entry when they end. If the replay has not reached a call that was recorded
    after they began, the task's next new call therefore counts as a divergence.
    """
    marks = [log.path.mark] if awaits_answer else []
    for need in log.needs:
        if need.children:
            marks.append(log.path.mark)
        elif need.wake_in_ms and not (need.signals or need.is_backoff):
            sleep = log.find("sleep", need.step)
            marks.append(log.path.mark if sleep.is_inserted else sleep.index)
    obstacle = log.path.lasting_obstacle() if marks or log.needs else None
    for unused in (*map(log.path.next_unused, marks), obstacle):
        if unused:
            name = log.path.labels.of(unused.name)
            return f"would continue, but has not reached its recorded {shown_kind(unused.kind)}`{name}`"
    return None


def _is_recorded(error: BaseException | None) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return all(map(_is_recorded, error.exceptions))
    return isinstance(error, _RECORDED_ERRORS)
