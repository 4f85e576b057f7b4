"""Gives the calls of a LangGraph node the same names each time that the node runs.

LangGraph runs a node again from its first line after an `interrupt`, and under a retry policy. All those runs have one checkpoint
namespace, and each has its own scratchpad or attempt number. The next visit of the node in a loop has another namespace.
"""

import inspect
import itertools
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from .._step_errors import StepRefused
from .._transport.io import log
from .replay import Replay

_ADVICE = "move the call to a node of its own"
_ADVICE_IF_ANEW = "make it directly in the node that runs again, or give each intended call its own name"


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
    family: str
    scratchpad: Any
    may_hide_retries: bool = False
    """Whether a retry of the node may count as the same run, because this version of LangGraph does not number its attempts."""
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
    """Names the durable calls that LangGraph nodes make in one delivery. The caller holds the lock of the step log."""

    def __init__(self, task: str, replay: Replay, is_workflow: bool, is_quiet: bool) -> None:
        self._task = task
        self._replay = replay
        self._is_workflow = is_workflow
        self._is_quiet = is_quiet
        # The runs of nodes, by their attempt and the `id` of their LangGraph scratchpad, which each `_NodeRun` keeps alive.
        # Before LangGraph 1.2.20, the attempts under a retry policy share a scratchpad.
        self._runs: dict[tuple[int, int | None], _NodeRun] = {}
        self._calls: dict[_Place, _FirstCall] = {}
        self._hidden_runs = itertools.count()
        # Maps a durable call and its argument fingerprint (None for any) to the first LangGraph node that made it. Nodes that may
        # be reruns of each other (`_family_of`) share an entry.
        self._callers: dict[tuple[_Place, str | None], str] = {}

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
        in_family = place._replace(node=run.family)
        may_be_repeat = self._callers.setdefault((in_family, None), run.node) != run.node
        if first:
            self._warn(f"runs again and repeats a call as `{numbered}`; {_ADVICE}, or begin the task in a @workflow")
        elif self._callers.setdefault((in_family, fingerprint), run.node) != run.node:
            self._warn(f"repeats a call as `{numbered}`, in a graph, task or runnable that was started anew; {_ADVICE_IF_ANEW}")
        elif numbered != name and place.use == 1 and run.has_answer:
            self._warn(f"was started anew, so its `interrupt` may get an answer that was given before `{numbered}`; {_ADVICE}")
        elif may_be_repeat:
            self._warn(f"may repeat a call as `{numbered}` with other arguments, if it was started anew; {_ADVICE_IF_ANEW}")
        elif place.use > 1 and run.may_hide_retries:
            self._warn(f"may repeat a call as `{numbered}`, if a `RetryPolicy` runs it again; upgrade LangGraph")
        return Named(numbered)

    def is_repeat(self, kind: str, name: str) -> bool:
        """Notes a call whose name gets no number, and returns whether it repeats one from an earlier run of its node."""
        return self.name(kind, name, "", lambda kind, name: name).is_repeat

    def peek(self, kind: str, name: str) -> str | None:
        """Returns the numbered name that the node's next call of this kind and name would reuse from an earlier run, if any."""
        run = self._current_run() if self._repeats_names else None
        first = self._calls.get(_Place(run.node, kind, name, run.uses[kind, name] + 1)) if run else None
        return first.name if first else None

    def check_race(self, calls: Sequence[Awaitable[Any]]) -> None:
        """Refuses `ctx.race` when its LangGraph node runs again, because the race could get another winner.

        The step log identifies a race only by the calls that its contestants reached.
        """
        if self.is_repeat("race", "race"):
            for call in filter(inspect.iscoroutine, calls):
                call.close()
            raise StepRefused("race", "Invalid", f"its LangGraph node runs again, and could get another winner; {_ADVICE}")

    def forget(self, kind: str, numbered: str, is_replaced: bool = False) -> None:
        """Forgets a durable call, so that a rerun of its LangGraph node makes it again instead of replaying it.

        With `is_replaced`, the current run's next call of that name takes its place.
        """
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
        """Whether a LangGraph node that runs again reuses its step names. It does if the task began as a workflow.

        This must not change during a task, or later calls would get other name suffixes, such as `#2`.
        """
        began = self._replay.began_as_workflow
        return self._is_workflow if began is None else began

    def _current_run(self) -> _NodeRun | None:
        variable = getattr(sys.modules.get("langchain_core.runnables.config"), "var_child_runnable_config", None)
        config = variable.get() if variable else None
        if not config or not (_scratchpad_in(config) or "langgraph_node" in config.get("metadata", {})):
            return None
        if (scratchpad := _scratchpad_in(config)) is None:
            # A runnable with its own `configurable` lacks the scratchpad that identifies the node's run. Treat each of its calls
            # as a separate run.
            return _NodeRun(str(next(self._hidden_runs)), _family_of(config), None)
        attempt = _attempt_in(config)
        key = (id(scratchpad), attempt)
        if key not in self._runs:
            self._runs[key] = _NodeRun(_node_of(config), _family_of(config), scratchpad)
        self._runs[key].may_hide_retries = attempt is None and bool(config["configurable"].get("__pregel_resuming"))
        return self._runs[key]

    def _warn(self, complaint: str) -> None:
        if not self._is_quiet:
            self._is_quiet = True
            log.warning("task %s: a LangGraph node %s", self._task, complaint)


def _scratchpad_in(config: dict[str, Any]) -> Any:
    return config.get("configurable", {}).get("__pregel_scratchpad")


def _attempt_in(config: dict[str, Any]) -> int | None:
    runtime = config["configurable"].get("__pregel_runtime")
    return getattr(getattr(runtime, "execution_info", None), "node_attempt", None)


def _node_of(config: dict[str, Any]) -> str:
    """Returns an id that is the same in all runs of a node, from its checkpoint namespace `PARENT:ID|NODE:ID`.

    In a subgraph without checkpoints, the namespace's last id is new in each run, so it is replaced.
    """
    namespace: str = config["configurable"]["checkpoint_ns"]
    without_id = namespace.rpartition(":")[0]
    metadata = config.get("metadata", {})
    if ":" in without_id and "langgraph_path" in metadata:
        return f"{without_id}:{metadata['langgraph_step']}:{metadata['langgraph_path']}"
    return namespace


def _family_of(config: dict[str, Any]) -> str:
    """Returns a key that is equal for node runs that may be reruns of each other, even if LangGraph gives them unrelated ids."""
    metadata = config.get("metadata", {})
    outermost, is_nested, _ = metadata.get("langgraph_checkpoint_ns", "").partition("|")
    path = metadata.get("langgraph_path")
    match path:
        case (_, parent, _, True):
            # This is a LangGraph `@task`. Its number keeps growing when its parent is retried, so only the parent's path counts.
            path = parent
    return repr([outermost if is_nested else "", metadata.get("langgraph_node"), metadata.get("langgraph_step"), path])
