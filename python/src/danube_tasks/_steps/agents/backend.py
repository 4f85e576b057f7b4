"""Runs each durable operation of Pydantic AI as a step."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Literal

from pydantic_ai import durable_exec as durable

from ..._current import current_task
from ..._errors import InvalidPayload
from . import deps
from .runs import AgentSteps, Position
from .usage import metered

_TOOL_CODE = (durable.ToolsetCallToolId, durable.ToolsetValidateToolArgumentsId)
# The operations without side effects. A replay may run them although the step log lacks them, as it does after a deploy adds a
# toolset or validator.
_READ_ONLY = (durable.ToolsetGetToolsId, durable.ToolsetGetInstructionsId, durable.ToolsetValidateToolArgumentsId)


class StepBackend(durable.DurableOperationBackend[Any]):
    """The backend that runs Pydantic AI's operations as steps.

    The library's `JournalCallableOperationBackend` would give concurrent runs, and parallel calls of one tool, the same name.
    """

    def bind(self, operation: durable.DurableOperation[Any, Any, Any]) -> durable.BoundDurableOperation[Any, Any, Any]:
        return _BoundOperation(operation)

    def config_for_tool(
        self, operation: durable.DurableOperation[Any, Any, Any], *, tool: object | None, tool_name: str
    ) -> dict[str, Any] | Literal[False]:
        return {}

    def registrations(self) -> Sequence[Callable[..., object]]:
        return ()

    def execution_attempt(self) -> int:
        task = current_task()
        return task.attempt if task else 1


@dataclass
class _BoundOperation(durable.BoundDurableOperation[Any, Any, Any]):
    _operation: durable.DurableOperation[Any, Any, Any]

    @property
    def operation(self) -> durable.DurableOperation[Any, Any, Any]:
        return self._operation

    async def __call__(self, params: Any, *, config: object | None = None) -> Any:
        codec = self._operation.result_codec
        if not (steps := AgentSteps.here()):
            return codec.load(self._encode(await self._execute(params)))
        operation = self._operation.operation_id
        run = params.ctx if hasattr(params, "ctx") else params.run_context
        label = _label(operation, params)
        name = steps.name(run.run_id, run.run_step, label, run.tool_call_id) if run else steps.name(None, label)
        has_run = False

        async def call() -> object:
            nonlocal has_run
            has_run = True
            if not isinstance(operation, _TOOL_CODE):
                return self._encode(await self._execute(params))
            with deps.watched(steps.task, name, label, run.deps), metered(run.usage) as used:
                result = await self._execute(params)
            return self._encode(replace(result, usage_delta=used) if used.has_values() or used.unmeasured_requests else result)

        if not run:
            return codec.load(await steps.step(None, name, call))
        tool_call = run.tool_call_id or getattr(getattr(params, "event", None), "tool_call_id", None)
        position = Position(run.run_step, tool_call)
        result = codec.load(await steps.step(run.run_id, name, call, position, isinstance(operation, _READ_ONLY)))
        if isinstance(operation, _TOOL_CODE) and not has_run:
            deps.check_replay(steps.task, name, label, run.deps)
            if result.usage_delta is not None:
                run.usage.incr(result.usage_delta)
        return result

    async def _execute(self, params: Any) -> Any:
        with durable.durable_unit_scope():
            return await self._operation.handler(params)

    def _encode(self, result: Any) -> object:
        try:
            return self._operation.result_codec.dump(result)
        except Exception as error:
            raise InvalidPayload(f"its value cannot be encoded: {error}") from error


def _label(operation: durable.DurableOperationId, params: Any) -> str:
    match operation:
        case durable.ModelRequestId():
            return "model"
        case durable.ToolsetCallToolId():
            return f"tool {params.name}"
        case durable.ToolsetValidateToolArgumentsId():
            return f"validate {params.name}"
        case durable.EventStreamHandlerId():
            call = getattr(params.event, "tool_call_id", None)
            return f"event {params.event.event_kind}" + (f"/{call}" if call else "")
    return durable.JournalOperationNamer("").operation_name(operation).removeprefix("__")
