"""Gives the calls of a LangGraph node the same names each time that the node runs.

LangGraph runs a node again from its first line after an `interrupt`, and under a retry policy. All those runs have one checkpoint
namespace, and each has its own scratchpad. The next visit of the node in a loop has another namespace.
"""

import sys
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from .._step_errors import StepRefused
from .._transport.io import log
from .replay import Replay

_ADVICE = "move the call to a node of its own"


class Named(NamedTuple):
    name: str
    is_repeat: bool = False


class _Place(NamedTuple):
    """Identifies a call in all runs of its node."""

    node: str
    kind: str
    name: str
    use: int


class _FirstCall(NamedTuple):
    name: str
    fingerprint: str


@dataclass
class _NodeRun:
    node: str
    scratchpad: Any
    uses: Counter[tuple[str, str]] = field(default_factory=Counter)

    def next_place(self, kind: str, name: str) -> _Place:
        self.uses[kind, name] += 1
        return _Place(self.node, kind, name, self.uses[kind, name])

    @property
    def has_answer(self) -> bool:
        """Whether the graph was resumed with a value that no `interrupt` has taken yet."""
        take = getattr(self.scratchpad, "get_null_resume", None)
        return take is not None and take(False) is not None


class GraphNodes:
    """The nodes of one delivery. The caller holds the lock of the log."""

    def __init__(self, task: str, replay: Replay, is_workflow: bool, is_quiet: bool) -> None:
        self._task = task
        self._replay = replay
        self._is_workflow = is_workflow
        self._is_quiet = is_quiet
        # By the id of the scratchpad, which the run keeps alive.
        self._runs: dict[int, _NodeRun] = {}
        self._calls: dict[_Place, _FirstCall] = {}

    def name(self, kind: str, name: str, fingerprint: str, number: Callable[[str, str], str]) -> Named:
        """Returns the numbered name that this call had in an earlier run of its node, or else a new one from `number`."""
        if not (run := self._current_run()):
            return Named(number(kind, name))
        place = run.next_place(kind, name)
        first = self._calls.get(place)
        if first and self._repeats_names:
            if first.fingerprint != fingerprint:
                self._warn(f"runs again and gives `{name}` other arguments, but gets the result of the first call; {_ADVICE}")
            return Named(first.name, is_repeat=True)
        numbered = number(kind, name)
        self._calls[place] = _FirstCall(numbered, fingerprint)
        if first:
            self._warn(f"runs again and repeats a call as `{numbered}`; {_ADVICE}, or begin the task in a @workflow")
        elif numbered != name and place.use == 1 and run.has_answer:
            self._warn(f"was started anew, so its `interrupt` may get an answer that was given before `{numbered}`; {_ADVICE}")
        return Named(numbered)

    def is_repeat(self, kind: str, name: str) -> bool:
        """Does the same for a call that takes no number."""
        return self.name(kind, name, "", lambda kind, name: name).is_repeat

    def peek(self, kind: str, name: str) -> str | None:
        """Returns the name that the next such call would repeat, if any."""
        run = self._current_run() if self._repeats_names else None
        first = self._calls.get(_Place(run.node, kind, name, run.uses[kind, name] + 1)) if run else None
        return first.name if first else None

    def check_race(self) -> None:
        """Refuses a repeat, since a race is recorded under the calls that its contestants have reached."""
        if self.is_repeat("race", "race"):
            raise StepRefused("race", "Invalid", f"its LangGraph node runs again, and could get another winner; {_ADVICE}")

    def forget(self, kind: str, numbered: str, is_replaced: bool = False) -> None:
        """Lets a later run of the node make this call anew. If it `is_replaced`, this run's next call takes its place."""
        if not (run := self._current_run()):
            return
        for place, first in reversed(self._calls.items()):
            if place.kind == kind and first.name == numbered:
                del self._calls[place]
                if is_replaced:
                    run.uses[kind, place.name] -= 1
                return

    @property
    def _repeats_names(self) -> bool:
        """A task keeps the rule with which it began, or its later calls would get other numbers."""
        began = self._replay.began_as_workflow
        return self._is_workflow if began is None else began

    def _current_run(self) -> _NodeRun | None:
        variable = getattr(sys.modules.get("langchain_core.runnables.config"), "var_child_runnable_config", None)
        if not (config := variable and variable.get()):
            return None
        if (scratchpad := config.get("configurable", {}).get("__pregel_scratchpad")) is None:
            return None
        if id(scratchpad) not in self._runs:
            self._runs[id(scratchpad)] = _NodeRun(_node_of(config), scratchpad)
        return self._runs[id(scratchpad)]

    def _warn(self, complaint: str) -> None:
        if not self._is_quiet:
            self._is_quiet = True
            log.warning("task %s: a LangGraph node %s", self._task, complaint)


def _node_of(config: dict[str, Any]) -> str:
    """A namespace has the form `PARENT:ID|NODE:ID`. In a subgraph without checkpoints, the last id is new in each run."""
    namespace: str = config["configurable"]["checkpoint_ns"]
    without_id = namespace.rpartition(":")[0]
    metadata = config.get("metadata", {})
    if ":" in without_id and not config["configurable"].get("__pregel_checkpointer") and "langgraph_path" in metadata:
        return f"{without_id}:{metadata['langgraph_step']}:{metadata['langgraph_path']}"
    return namespace
