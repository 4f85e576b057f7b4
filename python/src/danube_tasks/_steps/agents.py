"""Names the operations of Pydantic AI agents, and runs them as steps. The names are stored, so they must never change.

A name does not depend on the order in which concurrent work proceeds, because a replay has another order.
"""

import hashlib
import itertools
import threading
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any, Literal
from weakref import WeakKeyDictionary

from pydantic_ai import durable_exec as durable
from pydantic_core import to_json

from .._context import Context
from .._current import current_task
from .._errors import InvalidPayload, PermanentError
from .branches import current_branch

# Leaves room, within the limit on a step's name, for numbers and for `/ask`.
_NAME_LEN = 160

_taken: WeakKeyDictionary[Context[Any], set[str]] = WeakKeyDictionary()
_lock = threading.Lock()


def is_in_step() -> bool:
    task = current_task()
    return bool(task and task._steps and task._steps.current)


class AgentSteps:
    """The steps of all agents in one delivery of a task."""

    def __init__(self, task: Context[Any]) -> None:
        self.task = task
        # Makes a run's id differ between tasks, which may pass on their message histories.
        self._id_suffix = f"@{_digest(task.idempotency_key.encode(), 32)}"
        with _lock:
            self._taken = _taken.setdefault(task, set())

    @staticmethod
    def here() -> "AgentSteps | None":
        """Returns None outside a task, and inside a step, which records all that it does as one value."""
        task = current_task()
        return AgentSteps(task) if task and not is_in_step() else None

    def begin_run(self, agent: str, prompt: Callable[[], object]) -> str:
        """Returns the id of a new run. Only the runs of the handler's own branch begin in the same order on a replay."""
        if current_branch() != self.task._main_branch:
            agent += ":" + _digest(to_json(prompt(), bytes_mode="base64"), 12)
        return self.take(agent) + self._id_suffix

    def name(self, run_id: str | None, *parts: object) -> str:
        run = (run_id or "").removesuffix(self._id_suffix)
        name = "/".join(str(part) for part in (run, *parts) if part).encode(errors="replace")
        if len(name) <= _NAME_LEN:
            return name.decode()
        return f"{name[: _NAME_LEN - 17].decode(errors='ignore')}~{_digest(name, 16)}"

    def take(self, name: str) -> str:
        """Returns the first of `name`, `name#2` and so on that this delivery has not used."""
        numbered, numbers = name, itertools.count(2)
        with _lock:
            while numbered in self._taken:
                numbered = f"{name}#{next(numbers)}"
            self._taken.add(numbered)
        return numbered

    async def step(self, name: str, call: Callable[[], Awaitable[Any]]) -> Any:
        has_run = False

        async def run() -> Any:
            nonlocal has_run
            has_run = True
            return await call()

        name = self.take(name)
        try:
            value = await self.task.step(name, run)
        except PermanentError:
            raise
        except Exception:
            # Nothing is recorded. A fallback or a retry takes this name, so that a replay finds its value at the first try.
            self.task._durable().release(name)
            with _lock:
                self._taken.discard(name)
            raise
        durable.record_durable_unit(executed=has_run)
        return value


class StepBackend(durable.DurableOperationBackend[Any]):
    """`JournalCallableOperationBackend` would give concurrent runs, and parallel calls of one tool, the same name."""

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

        async def call() -> object:
            with durable.durable_unit_scope():
                result = await self._operation.handler(params)
            try:
                return codec.dump(result)
            except Exception as error:
                raise InvalidPayload(f"its value cannot be encoded: {error}") from error

        if not (steps := AgentSteps.here()):
            return codec.load(await call())
        run = params.ctx if hasattr(params, "ctx") else params.run_context
        label = _label(self._operation.operation_id, params)
        name = steps.name(run.run_id, run.run_step, label, run.tool_call_id) if run else steps.name(None, label)
        return codec.load(await steps.step(name, call))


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


def _digest(data: bytes, digits: int) -> str:
    return hashlib.sha256(data).hexdigest()[:digits]
