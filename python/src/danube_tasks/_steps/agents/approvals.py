"""Keeps a tool from running with other arguments than its approver was shown. It does no I/O."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from pydantic_ai.messages import ToolCallPart

from ..acceptances import Change, change_of
from .arguments import includes, without_overridden


@dataclass
class Request:
    """A tool call that needs approval.

    `shown` has the arguments that were recorded for the approver in the step `question`, and `current` those of this delivery.
    `recorded` is `shown` with its generated values, which are not compared. `entry_index` is the index of that step, and
    `changed_text` stands for `current` if that differs.
    """

    run_id: str | None
    question: str
    call: ToolCallPart
    shown: Any
    current: Any
    recorded: Any
    entry_index: int
    changed_text: str
    is_decided: bool = False

    @property
    def change(self) -> Change:
        reason = f"would call the tool `{self.call.tool_name}` with other arguments than its approver was shown"
        return change_of(reason, self.entry_index, self.question, self.changed_text)

    def allows(self, approved: ToolCallPart) -> bool:
        """Returns whether the current arguments match those shown, apart from the `override_args` of the approver."""
        if approved.args == self.call.args:
            return includes(self.current, self.shown)
        return includes(self.current, without_overridden(self.shown, approved.args_as_dict()))


class Approvals:
    """The approval requests of one delivery. The caller holds the lock of the step log."""

    def __init__(self) -> None:
        self._by_call: dict[str, list[Request]] = {}
        self._violated: list[Request] = []

    def add(self, request: Request) -> None:
        call_id = request.call.tool_call_id
        of_other_runs = [other for other in self._by_call.get(call_id, []) if other.run_id != request.run_id]
        self._by_call[call_id] = [*of_other_runs, request]

    def find(self, run_id: str | None, call_id: str) -> Request | None:
        return next((request for request in self._by_call.get(call_id, []) if request.run_id == run_id), None)

    def decide(self, run_id: str | None, call_id: str) -> Request | None:
        """Marks the approval request of a tool call as decided, when the call is made or denied, and returns it.

        The request may be from another agent run, since a run can carry out the calls with which an earlier one has ended.
        """
        requests = self._by_call.get(call_id, [])
        undecided = (request for request in reversed(requests) if not request.is_decided)
        if found := self.find(run_id, call_id) or next(undecided, None):
            found.is_decided = True
        return found

    def hold(self, request: Request) -> None:
        self._violated.append(request)

    def changes(self, includes_undecided: bool) -> Iterator[Change]:
        """Yields a change for each approval whose tool arguments differ from those that were shown."""
        yield from (request.change for request in self._violated)
        for requests in self._by_call.values() if includes_undecided else ():
            yield from (request.change for request in requests if not (request.is_decided or request.allows(request.call)))
