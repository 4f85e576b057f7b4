"""Detects that an agent's tools have changed and no longer match the tool calls in its step log. It does no I/O.

Pydantic AI looks up a tool and validates its arguments before the call becomes a step. If that fails on a replay, the model gets
an error in place of the recorded result, and may repeat the side effect. So replaying a model response must also replay all of
its recorded tool calls.
"""

from collections.abc import Iterator
from typing import NamedTuple

from ..replay import Replay
from . import names


class _ToolStep(NamedTuple):
    name: str
    tool: str
    call_id: str
    is_approval: bool
    is_marker: bool


class RecordedTools:
    """The tool calls in a step log. Create it before any agent's first step. The caller holds the lock of the log."""

    def __init__(self, replay: Replay) -> None:
        self._path = replay.path
        # The recorded tool calls, keyed by the step name of the model response that requested them. The calls with which a
        # resumed agent run begins are keyed by the run's name.
        self._steps: dict[str, list[_ToolStep]] = {}
        # The names of the approval steps whose tool calls have a recorded result.
        self._carried_out: set[str] = set()
        # The recorded tool steps that the replay has yet to reach. Skipping one puts the task on hold, with the reason stored
        # here.
        self._expected: dict[str, str] = {}
        self._read(replay)

    def expect(self, response: str, has_passed: bool = False) -> None:
        """Marks the recorded tool calls of a replayed model response as steps that the replay must reach.

        Calls without a recorded result (only an `again` entry) run again, perhaps one at a time. They are therefore required only
        once the agent has moved past the response (`has_passed`).
        """
        for step in self._steps.get(response, []):
            if step.name not in self._carried_out and (has_passed or not step.is_marker):
                lost = "request to approve" if step.is_approval else "result of"
                reason = f"would lose the recorded {lost} the tool `{step.tool}`, so the model may call it again"
                self._expected[step.name] = reason

    def excuse(self, response: str) -> None:
        """Undoes `expect` for an agent run that was interrupted before it could make all tool calls of the response."""
        for step in self._steps.get(response, []):
            self._expected.pop(step.name, None)

    def objections(self) -> Iterator[tuple[str, str]]:
        """Yields the name of each required tool step that the replay has not reached, with the reason to put the task on hold."""
        self._expected = {name: reason for name, reason in self._expected.items() if self._path.is_unused("step", name)}
        yield from self._expected.items()

    def _read(self, replay: Replay) -> None:
        recorded = (name for kind, name in self._path.unreached() if kind == "step")
        found = (replay.find("step", name) or replay.find("try", name) or replay.find("again", name) for name in recorded)
        # Agent runs that share a `run_id` have the same request names, so a tool call is matched to the latest model response
        # before it.
        responses: dict[str, str] = {}
        questions: dict[tuple[str, str], list[str]] = {}
        for entry in sorted(filter(None, found), key=lambda entry: entry.index):
            if parts := names.RESPONSE.fullmatch(entry.name):
                # Link tool calls only to a model response that is recorded. Otherwise the model is asked again, and will request
                # different tool calls.
                responses[parts["request"]] = entry.name if entry.tag == "step" else parts["request"]
            elif parts := names.TOOL_CALL.fullmatch(entry.name):
                response = responses.get(parts["request"], parts["request"])
                step = _ToolStep(entry.name, parts["tool"], parts["id"], parts["action"] == "approve", entry.tag == "again")
                self._steps.setdefault(response, []).append(step)
                if step.is_approval:
                    questions.setdefault((response, step.call_id), []).append(step.name)
                elif entry.tag == "step":
                    self._carried_out.update(questions.get((response, step.call_id), []))
