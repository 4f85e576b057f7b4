"""Makes the model and tool calls of a Pydantic AI agent durable steps. Needs `pip install danube-tasks[pydantic-ai]`."""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any
from weakref import WeakSet

try:
    from pydantic import JsonValue
    from pydantic_ai import __version__ as _pydantic_ai_version
    from pydantic_ai.agent import EventStreamHandler
    from pydantic_ai.capabilities import AbstractCapability, CapabilityOrdering, WrapRunHandler
    from pydantic_ai.durable_exec import (
        JSON_CODEC,
        BaseDurabilityCapability,
        DurabilityEngineSpec,
        DurableOperationBackend,
        ExternalEventError,
        ExternalEventWaiter,
        conversation_id_from_run_id,
        replay_scope,
    )
    from pydantic_ai.messages import (
        AgentStreamEvent,
        PartDeltaEvent,
        PartStartEvent,
        TextPart,
        TextPartDelta,
        ToolCallPart,
        ToolReturnPart,
    )
    from pydantic_ai.models import Model, ModelRequestContext
    from pydantic_ai.run import AgentRunResult
    from pydantic_ai.tools import AgentDepsT, DeferredToolRequests, DeferredToolResults, RunContext, ToolDefinition, ToolDenied
except ImportError as error:
    raise ImportError(f"{error}; install danube-tasks[pydantic-ai]") from error

from ._current import current_task
from ._step_errors import OutputTooLarge, StepFailed, WaitTimeout
from ._steps.agents.approvals import Request
from ._steps.agents.arguments import includes, stable_text_of, without_generated
from ._steps.agents.backend import StepBackend
from ._steps.agents.runs import AgentSteps, Position, is_in_step
from ._steps.agents.tool_questions import ToolQuestion
from ._transport.io import log
from ._values.duration import Duration, millis
from ._workers.outcome import Parked

__all__ = ["DanubeDurability"]

# The private members of Pydantic AI's base class that `DanubeDurability` overrides. If one is renamed there, its override would
# be ignored, and a replay could give one run the steps of another.
_PRIVATE_HOOKS = (
    "_companion_capabilities",
    "_get_default_run_id_for_inputs",
    "_model_stream_event_handler",
    "_records_wrapper_toolset_leaves",
)

_run_id: ContextVar[str | None] = ContextVar("danube_agent_run", default=None)
# The tasks for which a warning about dropped output has already been logged.
_warned: WeakSet[object] = WeakSet()


def _unsuitable_version(problem: str) -> ImportError:
    advice = "run `pip install --upgrade 'danube-tasks[pydantic-ai]'`, or if both are the latest, install an earlier Pydantic AI"
    return ImportError(f"DanubeDurability does not work with Pydantic AI {_pydantic_ai_version}: {problem}; {advice}")


def _engine_spec() -> DurabilityEngineSpec:
    """Describes Danube to Pydantic AI. Raises `ImportError` if the installed version lacks a hook or a field."""
    for hook in _PRIVATE_HOOKS:
        if not hasattr(BaseDurabilityCapability, hook):
            raise _unsuitable_version(f"it lacks `{hook}`")
    try:
        return DurabilityEngineSpec(
            engine_name="Danube",
            durable_unit_noun="step",
            durable_container_noun="task",
            codec=JSON_CODEC,
            # MCP toolsets are entered inside a step, so a replay connects to an MCP server only for a call that is not recorded.
            toolset_lifecycles={"function": "enter-always", "mcp": "enter-in-durable-unit", "dynamic": "enter-never"},
            unsupported_runtime_toolset_kinds=frozenset({"function", "mcp", "dynamic"}),
            control_flow_error_types=(Parked,),
            # A wait ends the handler's run, and with it the asyncio tasks that the agent has started.
            keeps_tasks_across_waits=False,
        )
    except TypeError as error:
        raise _unsuitable_version(str(error)) from error


@dataclass(init=False)
class DanubeDurability(BaseDurabilityCapability[AgentDepsT]):
    """Records each model call and each tool call of an agent as a step of the running task. Outside a task it does nothing."""

    engine_spec = _engine_spec()
    _records_wrapper_toolset_leaves = True

    def __init__(
        self,
        *,
        stream: bool = False,
        approval_timeout: Duration | None = None,
        models: Mapping[str, Model] | None = None,
        event_stream_handler: EventStreamHandler[AgentDepsT] | None = None,
        name: str | None = None,
    ) -> None:
        """With `stream`, `agent.run` also streams the model's text to the task's output.

        With `approval_timeout`, a tool call that needs approval asks a question like `ctx.ask`, and waits that long. The other
        options are those of every durable engine of Pydantic AI."""
        super().__init__(models=models, event_stream_handler=event_stream_handler, name=name)
        self._streams = stream
        self._approval_timeout_ms = None if approval_timeout is None else millis(approval_timeout)

    @property
    def in_durable_context(self) -> bool:
        return current_task() is not None

    @property
    def in_durable_unit(self) -> bool:
        return is_in_step() or super().in_durable_unit

    @property
    def has_wrap_run_event_stream(self) -> bool:
        # Returning true makes Pydantic AI stream the model's responses, which the option `stream` needs.
        return super().has_wrap_run_event_stream or (self._streams and self.in_durable_context)

    def get_durable_operation_backend(self) -> DurableOperationBackend[Any]:
        return StepBackend()

    def _companion_capabilities(self) -> list[AbstractCapability[AgentDepsT]]:
        companions = super()._companion_capabilities()
        # Add `_ArgumentRecorder` only if no wrapper capability contains this one. The recorder must be ordered outermost and this
        # capability innermost, and one wrapper cannot hold both.
        if self._agent and any(isinstance(branch, DanubeDurability) for branch in self._agent.root_capability.capabilities):
            return [_ArgumentRecorder(), *companions]
        return companions

    async def _get_default_run_id_for_inputs(self, get_inputs: Callable[[], Mapping[str, Any]]) -> str | None:
        # This private hook is overridden because the public `get_default_run_id` does not get the prompt, which tells runs apart.
        steps = AgentSteps.here()
        return await steps.begin_run(self.name, get_inputs()) if steps else None

    def get_default_conversation_id(self, run_id: str) -> str | None:
        return conversation_id_from_run_id(run_id) if AgentSteps.here() else None

    async def get_run_start_time(self, run_id: str) -> datetime | None:
        async def now() -> str:
            return datetime.now(UTC).isoformat()

        steps = AgentSteps.here()
        return datetime.fromisoformat(await steps.step(run_id, steps.name(run_id, "start"), now)) if steps else None

    async def wrap_run(self, ctx: RunContext[AgentDepsT], *, handler: WrapRunHandler) -> AgentRunResult[Any]:
        if not (steps := AgentSteps.here()):
            return await super().wrap_run(ctx, handler=handler)
        await steps.enter_run(ctx.run_id)
        token = _run_id.set(ctx.run_id)
        try:
            with replay_scope():
                result = await super().wrap_run(ctx, handler=handler)
            await steps.record_handled_errors(ctx.run_id)
            return result
        except (asyncio.CancelledError, StepFailed):
            steps.interrupt_run(ctx.run_id)
            raise
        finally:
            steps.end_run(ctx.run_id)
            _run_id.reset(token)

    async def on_run_error(self, ctx: RunContext[AgentDepsT], *, error: BaseException) -> AgentRunResult[Any]:
        # Unlike `wrap_run`, this hook can replace the error.
        if isinstance(error, Exception) and (steps := AgentSteps.here()):
            await steps.fail_run(ctx.run_id, error)
        raise error

    async def before_tool_execute(
        self, ctx: RunContext[AgentDepsT], *, call: ToolCallPart, tool_def: ToolDefinition, args: dict[str, Any]
    ) -> dict[str, Any]:
        if tool_def.durable is False and (steps := AgentSteps.here()):
            await steps.admit_inline_tool(ctx.run_id, ctx.run_step, call.tool_name, call.tool_call_id)
        if ctx.tool_call_approved and (steps := AgentSteps.here()):
            await steps.admit_approved_call(ctx.run_id, ctx.run_step, call, is_inline=tool_def.durable is False)
        return await super().before_tool_execute(ctx, call=call, tool_def=tool_def, args=args)

    async def before_model_request(
        self, ctx: RunContext[AgentDepsT], request_context: ModelRequestContext
    ) -> ModelRequestContext:
        if ctx.messages and (steps := AgentSteps.here()):
            with steps.approvals() as approvals:
                for part in ctx.messages[-1].parts:
                    if isinstance(part, ToolReturnPart) and part.outcome == "denied":
                        approvals.decide(ctx.run_id, part.tool_call_id)
        return await super().before_model_request(ctx, request_context)

    def external_event_waiter(self) -> ExternalEventWaiter | None:
        steps = AgentSteps.here()
        return _SignalWaiter(steps, _run_id.get()) if steps else None

    async def handle_deferred_tool_calls(
        self, ctx: RunContext[AgentDepsT], *, requests: DeferredToolRequests
    ) -> DeferredToolResults | None:
        steps = AgentSteps.here()
        if not (steps and requests.approvals) or self._approval_timeout_ms is None:
            return None
        decisions = await asyncio.gather(*(self._approval(steps, ctx, requests, call) for call in requests.approvals))
        ids = [call.tool_call_id for call in requests.approvals]
        return requests.build_results(approvals=dict(zip(ids, decisions, strict=True)))

    async def _approval(
        self, steps: AgentSteps, ctx: RunContext[AgentDepsT], requests: DeferredToolRequests, call: ToolCallPart
    ) -> bool | ToolDenied:
        name = steps.take(steps.name(ctx.run_id, ctx.run_step, f"approve {call.tool_name}", call.tool_call_id))
        arguments = requests.validated_args.get(call.tool_call_id) or call.args_as_dict()
        question = ToolQuestion(steps, ctx.run_id, name)
        shown = await question.ask(call, arguments, _emit)
        _note_request(steps, ctx, call, question.announcement, shown, arguments)
        answer = await question.await_answer(self._approval_timeout_ms, default="No approval has arrived in time.")
        return ToolDenied(answer) if isinstance(answer, str) and answer else answer is True

    def _model_stream_event_handler(self) -> EventStreamHandler[AgentDepsT]:
        handler = super()._model_stream_event_handler()

        async def emit_text(ctx: RunContext[AgentDepsT], events: AsyncIterable[AgentStreamEvent]) -> None:
            emitting = _emitting_text(events)
            if handler:
                await handler(ctx, emitting)
            async for _ in emitting:
                pass

        return emit_text


class _ArgumentRecorder(AbstractCapability[Any]):
    """Records the arguments of each tool call that needs approval, before they can be shown to an approver."""

    def get_ordering(self) -> CapabilityOrdering:
        return CapabilityOrdering(position="outermost")

    async def handle_deferred_tool_calls(self, ctx: RunContext[Any], *, requests: DeferredToolRequests) -> None:
        if not (steps := AgentSteps.here()):
            return
        for call in requests.approvals:
            name = steps.name(ctx.run_id, ctx.run_step, f"approve {call.tool_name}", call.tool_call_id) + "/args"
            arguments = requests.validated_args.get(call.tool_call_id) or call.args_as_dict()
            shown = await steps.record_arguments(ctx.run_id, name, arguments, Position(ctx.run_step, call.tool_call_id))
            if shown is not None:
                _note_request(steps, ctx, call, name, shown, arguments)


def _note_request(steps: AgentSteps, ctx: RunContext[Any], call: ToolCallPart, question: str, shown: Any, current: Any) -> None:
    compared = without_generated(ctx, call, shown, current)
    changed_text = "" if includes(current, compared) else stable_text_of(ctx, call, current)
    request = Request(ctx.run_id, question, call, compared, current, shown, steps.index_of(question), changed_text)
    with steps.approvals() as approvals:
        approvals.add(request)


class _SignalWaiter(ExternalEventWaiter):
    """Waits for an external event as a signal. The resume token is the signal's name."""

    def __init__(self, steps: AgentSteps, run_id: str | None) -> None:
        self._steps, self._run_id = steps, run_id

    async def wait(self, name: str, *, ask: Callable[[str], Awaitable[JsonValue]], timeout: timedelta | None) -> JsonValue:
        signal = self._steps.take_token(self._run_id, name)
        answer: JsonValue = await self._steps.step(self._run_id, f"{signal}/ask", lambda: ask(signal))
        try:
            return await self._steps.task.wait(signal, timeout=timeout) if answer is None else answer
        except WaitTimeout:
            raise ExternalEventError(f"No signal has arrived within {timeout}.") from None


async def _emitting_text(events: AsyncIterable[AgentStreamEvent]) -> AsyncIterator[AgentStreamEvent]:
    async for event in events:
        match event:
            case PartStartEvent(part=TextPart(content=text)) | PartDeltaEvent(delta=TextPartDelta(content_delta=text)) if text:
                await _emit(text)
        yield event


async def _emit(chunk: Any) -> None:
    """Emits a chunk of the task's output. A chunk over the limits is dropped; the step's result still has its content."""
    if task := current_task():
        try:
            await task.emit(chunk)
        except OutputTooLarge as error:
            if task not in _warned:
                _warned.add(task)
                log.warning("task %s continues with incomplete output: %s", task.id, error)
