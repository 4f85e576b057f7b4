"""Asks for the approval of a tool call with the entries of `ctx.ask`, so that an answer can approve no other call."""

import json
from collections.abc import Awaitable, Callable
from typing import Any

from pydantic_ai.messages import ToolCallPart
from pydantic_core import to_jsonable_python

from ..._transport.io import log
from ..park_reasons import warning_of_long_text
from ..questions import TEXT_LEN_MAX, new_question
from .runs import AgentSteps


class ToolQuestion:
    """The question about one tool call. The names of its steps begin with `name`.

    Step logs up to release 0.4.0 may have announced `name` itself as the signal. Such a call still takes that signal.
    """

    def __init__(self, agent_steps: AgentSteps, run_id: str | None, name: str) -> None:
        self.announcement = f"{name}/ask"
        """The name of the step that emits the question."""
        self._agent_steps = agent_steps
        self._steps = agent_steps.task._durable()
        self._run_id = run_id
        self._name = name
        self._question = f"{name}/question"
        self._signal = name
        self._has_announced_name = False

    async def ask(self, call: ToolCallPart, arguments: Any, emit: Callable[[Any], Awaitable[None]]) -> Any:
        """Records the question, and then emits it. Returns the arguments that the approver was shown."""
        with self._agent_steps.approvals() as approvals:
            request = approvals.find(self._run_id, call.tool_call_id)
        shown = request.recorded if request and not request.is_decided else arguments

        async def record() -> dict[str, str]:
            text = _text_of(call.tool_name, shown)
            if warning := warning_of_long_text(f"approve {call.tool_name}", text):
                log.warning("%s", warning)
            return new_question(text)

        async def announce() -> dict[str, Any]:
            announcement = {"signal": self._signal, "tool": call.tool_name, "args": shown}
            await emit(announcement)
            return announcement

        replay = self._steps.log.replay
        # A call that release 0.3.0 has announced has no question, and gets none.
        if replay.find("step", self._question) or not replay.find("step", self.announcement):
            # A retry may have left a marker of 0.3.0's announcement, in front of which the question has to be inserted.
            may_insert = self._agent_steps.has_entries(self.announcement)
            value = await self._agent_steps.step(self._run_id, self._question, record, is_read_only=may_insert)
            with self._steps.log.lock:
                self._signal = self._steps.path.questions.open(self._question, value)
        announced = await self._agent_steps.step(self._run_id, self.announcement, announce)
        self._has_announced_name = announced["signal"] == self._name
        return announced["args"]

    async def await_answer(self, timeout_ms: int | None, default: Any) -> Any:
        signals = [self._signal]
        wait = ""
        if self._signal != self._name:
            wait = f"{self._question}/{self._signal}"
            if self._has_announced_name:
                signals.append(self._name)
        answer = await self._steps.wait(signals, timeout_ms, Any, may_time_out=True, unique_name=wait)
        return default if answer is None else answer.value


def _text_of(tool: str, arguments: Any) -> str:
    values = to_jsonable_python(arguments, serialize_unknown=True, bytes_mode="base64")
    text = f"Call {tool} with {json.dumps(values, ensure_ascii=False)}?".encode(errors="replace")
    if len(text) <= TEXT_LEN_MAX:
        return text.decode()
    return text[: TEXT_LEN_MAX - len("…".encode())].decode(errors="ignore") + "…"
