"""Matches the runs of agents with those in the step log, and carries out their calls as steps.

The error of a call is raised to the agent, which may fall back to another model or tell the model about it. A workflow records
the error once its outcome is known: as the step's value if the run goes on, and as a failed try if it ends the run.
"""

import threading
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple, NoReturn
from weakref import WeakKeyDictionary, ref

from pydantic_ai import durable_exec as durable
from pydantic_ai.messages import ToolCallPart

from ..._context import Context
from ..._current import current_task
from ..._errors import LeaseLost, PermanentError
from ..._step_errors import StepFailed
from ..._task_name import FIRST_TASK_ATTRIBUTE
from ..._transport.io import log
from ..._workers.outcome import mark_permanent
from ..acceptances import Change
from ..branches import Branches, current_branch
from ..turns import let_branches_run
from . import errors, names
from .approvals import Approvals
from .tools import RecordedTools


class Position(NamedTuple):
    """Where a call is in its run: the number of the model's request, and the id of the tool call that it belongs to."""

    request: int
    tool_call: str | None

    def follows(self, other: "Position") -> bool:
        """Returns whether this position comes after `other`. The parallel tool calls of one response have no order."""
        if self.request != other.request:
            return self.request > other.request
        return self.tool_call is not None and other.tool_call in (None, self.tool_call)


class _Unrecorded(NamedTuple):
    error: Exception
    position: Position | None


@dataclass
class _Run:
    name: str
    prompt: str = names.ANY_PROMPT
    novelty: str = ""
    """What is new about the agent run: its name or its prompt.

    It is set if the step log lacks the run, or has it only because an operator has accepted a code change.
    """
    mark: int | None = None
    """The step log index at which the agent run began.

    It is saved for the run's first call, because concurrent runs may advance the replay before then.
    """
    response: str = ""
    """The step name of the model response whose recorded tool calls the agent run is replaying."""
    unrecorded: dict[str, _Unrecorded] = field(default_factory=dict)
    failures: dict[str, StepFailed] = field(default_factory=dict)

    @property
    def fingerprint(self) -> str:
        return names.fingerprint(self.name, self.prompt)


@dataclass
class _Delivery:
    taken: set[str] = field(default_factory=set)
    agents: set[str] = field(default_factory=set)
    runs: dict[str, _Run] = field(default_factory=dict)
    prompts: names.RecordedPrompts | None = None
    tools: RecordedTools | None = None
    approvals: Approvals = field(default_factory=Approvals)

    def changes(self, branches: ref[Branches], is_check: bool, includes_pending: bool) -> Iterator[Change]:
        """Yields the changes to the arguments of approved tool calls.

        With `includes_pending`, and in `danube-tasks check` once the handler has ended, that includes undecided calls.
        """
        checked = branches() if is_check else None
        return self.approvals.changes(includes_undecided=includes_pending or bool(checked and checked._has_ended))

    def describe(self, name: str) -> str:
        """Returns a step's name for the message that says why its task is on hold.

        It leaves out numbers, digests and call ids, so that all tasks affected by one code change get the same message.
        """
        parts = names.parse_step_name(name)
        if not parts or parts["agent"] not in self.agents:
            return name
        run = self.runs.get(parts["run"])
        return f"{parts['agent']} ({run.novelty})" if run and run.novelty else f"{parts['agent']}/{parts['operation']}"


_deliveries: WeakKeyDictionary[Context[Any], _Delivery] = WeakKeyDictionary()
_lock = threading.Lock()


def is_in_step() -> bool:
    task = current_task()
    return bool(task and task._steps and task._steps.current)


class AgentSteps:
    """The steps of all agents in one delivery of a task."""

    def __init__(self, task: Context[Any]) -> None:
        self.task = task
        self._steps = task._durable()
        # Makes a run's id differ between tasks, which may pass on their message histories.
        self._id_suffix = f"@{names.digest(task.idempotency_key.encode(), 32)}"
        with _lock:
            self._delivery = _deliveries.setdefault(task, _Delivery())
        self._steps.path.labels.describe = self._delivery.describe

    @staticmethod
    def here() -> "AgentSteps | None":
        """Returns the current task's agent steps, or None outside a task or inside a step, which is recorded as one value."""
        task = current_task()
        return AgentSteps(task) if task and not is_in_step() else None

    async def begin_run(self, agent: str, inputs: Mapping[str, Any]) -> str:
        """Names a new agent run, and returns its id.

        Runs outside the handler's main branch may begin in another order on a replay, so their names include a digest of the
        prompt.
        """
        delivery = self._delivery
        delivery.agents.add(agent)
        if current_branch() != self.task._main_branch:
            agent = names.concurrent_name(agent, inputs["prompt"])
        prompt = names.prompt_digest(inputs)
        mark = self._steps.mark()
        recorded = await self._recorded_prompts()

        def is_own(name: str) -> bool:
            return recorded.of(name) in (None, prompt)

        name = self.take(agent, is_own) if self._steps.is_workflow else self.take(agent)
        if not is_own(name):
            text = 'task %s gives the run "%s" the steps of a run with another prompt; a workflow would be held'
            if dry_run := self._steps._store.dry_run:
                dry_run.diverged(f"would give `{agent}` the steps of a run with another prompt")
            else:
                log.warning(text, self.task.id, name)
        response = self._first_response(name)
        is_new = response.is_inserted if response else recorded.of(name) is None
        novelty = "new run name" if recorded.began_elsewhere(name, prompt) else "new prompt"
        delivery.runs[name] = _Run(name, prompt, novelty if is_new else "", mark)
        return name + self._id_suffix

    async def enter_run(self, run_id: str | None) -> None:
        """Prepares the replay of an agent run. Call it for every run, also for one with a `run_id`, which skips `begin_run`."""
        run = self._run(run_id)
        if names.is_too_long(run.name):
            text = 'task %s cannot notice changes to the tools of the run "%s"; give it a shorter name or `run_id`'
            log.warning(text, self.task.id, run.name)
        recorded = await self._recorded_prompts()
        if run.prompt == names.ANY_PROMPT:
            # A run with an explicit `run_id` may continue a recorded run that had none, and then keeps that run's prompt digest.
            run.prompt = recorded.of(run.name) or run.prompt
        with self.tools() as tools:
            tools.expect(run.name)
            run.response = run.name

    def name(self, run_id: str | None, *parts: object) -> str:
        return names.step_name(self._run(run_id).name, *parts)

    def take(self, name: str, is_suitable: Callable[[str], bool] = bool) -> str:
        """Returns the first of `name`, `name#2` and so on that this delivery has not used."""

        def take_free(kind: str, name: str) -> str:
            taken = self._delivery.taken
            free = next(each for each in names.numbered(name) if each not in taken and is_suitable(each))
            taken.add(free)
            return free

        with self._steps.log.lock:
            return self._steps.nodes.name("agent", name, "", take_free).name

    @property
    def is_successor(self) -> bool:
        """Whether the task has a predecessor, so that it may have inherited signals that were meant for that task."""
        return FIRST_TASK_ATTRIBUTE in self.task.attributes

    def index_of(self, step: str) -> int:
        return int(self._steps.log.replay.find("step", step).index)

    def has_entries(self, step: str) -> bool:
        return any(self._steps.log.replay.find(tag, step) for tag in ("step", "try", "again"))

    def take_token(self, run_id: str | None, event: str) -> str:
        """Returns the name of the signal for an external event. In a successor, it differs from that of any other task."""
        shared = self.name(run_id, event)
        # Release 0.3.0 has handed out the shared name in successors too.
        if not self.is_successor or self.has_entries(f"{shared}/ask"):
            return self.take(shared)
        token = self.take(self.name(run_id, event, self._id_suffix))
        self._warn_if_ignored(shared, token)
        return token

    async def step(
        self,
        run_id: str | None,
        name: str,
        call: Callable[[], Awaitable[Any]],
        position: Position | None = None,
        is_read_only: bool = False,
    ) -> Any:
        """Runs or replays one call of an agent run as a step.

        A call without a `position` is ordered after all others. A new read-only call may run between recorded steps without
        counting as a divergence.
        """
        run = self._run(run_id)
        has_run = False

        async def execute() -> Any:
            nonlocal has_run
            has_run = True
            return await call()

        if name in run.failures:
            # This failure was recorded after the agent's own retries and fallbacks, so a replay must not run those again.
            raise run.failures[name]
        name = self.take(name)
        run.unrecorded.pop(name, None)
        await self.record_handled_errors(run_id, position)
        is_response = names.RESPONSE.fullmatch(name) is not None
        if is_response:
            with self.tools() as tools:
                tools.expect(run.response, has_passed=True)
        # If an operator has accepted a new agent run at its first model call, the run's other steps need no acceptance.
        response = self._first_response(run.name)
        may_insert = bool(response and (is_read_only or response.is_inserted))
        if may_insert and not (is_read_only or self._steps.log.replay.find("step", name)):
            may_insert = not await self._has_objection()
        mark, run.mark = run.mark, None
        try:
            value = await self._steps.functions.step(name, Any, execute, run.fingerprint, may_insert=may_insert, mark=mark)
        except StepFailed as failure:
            if self._steps.is_workflow:
                run.failures[name] = failure
            raise
        except PermanentError:
            raise
        except Exception as error:
            # Let the agent's fallback or retry reuse the failed step's name, so that a replay gets the successful value at once.
            self._release(name)
            if self._steps.is_workflow and has_run and not isinstance(error, LeaseLost):
                run.unrecorded[name] = _Unrecorded(error, position)
            raise
        durable.record_durable_unit(executed=has_run)
        if handled := errors.of_value(value):
            raise handled
        if is_response:
            with self.tools() as tools:
                tools.expect(name)
                run.response = name
        return value

    async def admit_inline_tool(self, run_id: str | None, request: int, tool: str, call_id: str) -> None:
        """Puts the task on hold if a deploy has made a tool `durable=False`, so that its recorded call would run again.

        It adds an empty step before the tool runs, which the replay detects as a divergence from the step log.
        """
        if self._steps.path.is_unused("step", self.name(run_id, request, f"tool {tool}", call_id)):
            await self._precede_inline_tool(run_id, request, tool, call_id)

    async def record_arguments(self, run_id: str | None, question: str, arguments: Any, position: Position) -> Any:
        """Records the arguments of a tool call that needs approval. A replay returns those that were first recorded.

        Returns None if an older release, which did not record arguments, may already have asked for the approval.
        """

        async def describe() -> Any:
            return arguments

        response = self._steps.log.replay.find("step", self._run(run_id).response)
        if response and not response.fingerprint:
            return None
        return await self.step(run_id, question, describe, position, is_read_only=True)

    async def admit_approved_call(self, run_id: str | None, request: int, call: ToolCallPart, is_inline: bool) -> None:
        """Puts the task on hold if a tool is about to run with arguments that differ from those its approver was shown."""
        name = self.name(run_id, request, f"tool {call.tool_name}", call.tool_call_id)
        with self.approvals() as approvals:
            asked = approvals.decide(run_id, call.tool_call_id)
            free = next(each for each in names.numbered(name) if each not in self._delivery.taken)
            if self._steps.log.replay.find("step", self._steps.nodes.peek("agent", name) or free):
                return
            if not asked and not self._steps._store.dry_run:
                text = "task %s has no record of the arguments that were approved for the tool `%s`, and uses today's defaults"
                log.warning(text, self.task.id, call.tool_name)
            if not asked or asked.allows(call):
                return
            approvals.hold(asked)
        if is_inline:
            await self._precede_inline_tool(run_id, request, call.tool_name, call.tool_call_id)

    def interrupt_run(self, run_id: str | None) -> None:
        """Lets the replay skip an agent run's recorded tool calls, after a cancellation or a failed step has ended the run.

        The run may have ended before it began those calls.
        """
        if not self._steps._branches.is_parked:
            with self.tools() as tools:
                tools.excuse(self._run(run_id).response)

    async def record_handled_errors(self, run_id: str | None, position: Position | None = None) -> None:
        """Records the errors that the agent has handled: those of the calls before `position`, or all if that is None."""
        run = self._run(run_id)
        for name, failed in list(run.unrecorded.items()):
            is_behind = position is None or failed.position is None or position.follows(failed.position)
            if is_behind and run.unrecorded.pop(name, None) is not None:
                await self._record_handled(run, name, failed.error)

    async def fail_run(self, run_id: str | None, error: Exception) -> NoReturn:
        """Raises an agent run's failure to the handler. A workflow parks instead if the failed call can still be retried."""
        is_permanent = isinstance(error, PermanentError) or durable.is_non_retryable(error)
        if not self._steps.is_workflow:
            if durable.is_non_retryable(error):
                text = "task %s: a retry cannot fix %s; raise a PermanentError for it, or use @workflow"
                log.warning(text, self.task.id, type(error).__name__)
            raise error
        run = self._run(run_id)
        for cause in errors.causes(error):
            if cause in run.failures.values():
                raise cause
            for name, failed in list(run.unrecorded.items()):
                if failed.error is cause:
                    await self._steps.functions.fail_try(self.take(name), error, run.fingerprint, is_permanent)
        await self.record_handled_errors(run_id)
        if is_permanent:
            mark_permanent(error)
        raise error

    def end_run(self, run_id: str | None) -> None:
        """Frees the run's errors, whose tracebacks refer to the task."""
        run = self._run(run_id)
        run.unrecorded.clear()
        run.failures.clear()

    @contextmanager
    def tools(self) -> Iterator[RecordedTools]:
        with self._steps.log.lock:
            if not self._delivery.tools:
                self._delivery.tools = RecordedTools(self._steps.log.replay)
                is_check = bool(self._steps._store.dry_run)
                self._steps.path.objections = self._delivery.tools.objections
                self._steps.path.tool_changes = partial(self._delivery.changes, ref(self._steps._branches), is_check)
            yield self._delivery.tools

    @contextmanager
    def approvals(self) -> Iterator[Approvals]:
        with self._steps.log.lock:
            yield self._delivery.approvals

    def _warn_if_ignored(self, shared: str, token: str) -> None:
        """Warns if the task has a signal with the `shared` name, while its unfinished wait takes only `token`."""
        with self._steps.log.lock:
            replay = self._steps.log.replay
            is_ignored = replay.has_signal(shared) and not replay.find("wait", token)
        if is_ignored and not self._steps.is_dry_run:
            text = 'task %s ignores the signal "%s", which may have been meant for an earlier task; answer with "%s"'
            log.warning(text, self.task.id, shared, token)

    async def _precede_inline_tool(self, run_id: str | None, request: int, tool: str, call_id: str) -> None:
        async def do_nothing() -> None:
            pass

        name = self.name(run_id, request, f"non-durable tool {tool}", call_id)
        await self.step(run_id, name, do_nothing, Position(request, call_id))

    def _run(self, run_id: str | None) -> _Run:
        name = (run_id or "").removesuffix(self._id_suffix)
        return self._delivery.runs.setdefault(name, _Run(name))

    async def _recorded_prompts(self) -> names.RecordedPrompts:
        if not self._delivery.prompts:
            self._delivery.prompts = names.RecordedPrompts(await self._steps.functions.fingerprints())
        return self._delivery.prompts

    async def _has_objection(self) -> bool:
        """Gives parallel tool calls time to replay, and then returns whether the code has diverged from the step log."""
        await let_branches_run()
        with self._steps.log.lock:
            return self._steps.path.later_hold() is not None

    def _first_response(self, run: str) -> Any:
        return self._steps.log.replay.find("step", names.step_name(run, 1, "model"))

    def _release(self, name: str) -> None:
        self._steps.functions.release(name)
        with self._steps.log.lock:
            self._delivery.taken.discard(name)
            self._steps.nodes.forget("agent", name, is_replaced=True)

    async def _record_handled(self, run: _Run, name: str, error: Exception) -> None:
        async def describe() -> Any:
            return errors.as_value(error)

        # The failed call has already run, so stopping the task would prevent nothing. Its error is therefore recorded even if the
        # replay has diverged from the step log.
        await self._steps.functions.step(self.take(name), Any, describe, run.fingerprint, may_insert=True)
