"""Warns before a side effect if a workflow's code may have changed, but the evidence is too weak to put its task on hold."""

from .fingerprint import has_target
from .late import LateBranches
from .path import KINDS_WITH_EFFECTS, WITH_ACK, Call, unnumbered
from .questions import TARGET
from .replay import Replay


def _skip_of(name: str) -> str:
    return f"and has skipped its recorded `{name}`; if that is the same call, it runs twice"


def _is_of_question(call: Call) -> bool:
    """Returns whether a step records a question, which has no effect, or runs `notify`, whose key derives from that record."""
    return call.is_part_of_question or has_target(call.stored_fingerprint, TARGET)


class Doubts:
    def __init__(self, attempt: int, replay: Replay, late: LateBranches, is_durable: bool) -> None:
        self._attempt = attempt
        self._replay = replay
        self._path = replay.path
        self._late = late
        self._is_durable = is_durable
        self._has_run_step = False
        self._reported_renames: set[str] = set()
        self._has_reported_skip = False
        self._changes_seen = 0
        self._reported_patches: set[str] = set()

    def before(self, call: Call) -> list[str]:
        """Returns the warnings to log before a call runs. Each completes a sentence that begins with `task ID`."""
        if call.kind == "return":
            return [*self._skipped_by_submit(), *self._unasked_patches()]
        if call.kind not in KINDS_WITH_EFFECTS:
            return []
        doubts = (self._skipped_call(call), self._changed_arguments(), self._lost_attempt(call), self._renamed_step(call))
        return [*(f"runs `{call.name}` {doubt}" for doubt in doubts if doubt), *self._unasked_patches()]

    def _skipped_by_submit(self) -> list[str]:
        skipped = self._path.maybe_replaced_by_submit()
        return [f"runs `{WITH_ACK}` {_skip_of(skipped.name)}"] if skipped else []

    def _unasked_patches(self) -> list[str]:
        doubts = [doubt for doubt in self._path.patch_doubts() if doubt not in self._reported_patches]
        self._reported_patches.update(doubts)
        return [f"{doubt}; its recorded value may mean something else" for doubt in doubts]

    def _skipped_call(self, call: Call) -> str | None:
        """Returns a warning if the replay has skipped a recorded call that this new one may have replaced.

        No rule can tell a call that was renamed, moved and changed from one call removed and another added.
        """
        if self._has_reported_skip or not (skipped := self._path.maybe_replaced_by(call)):
            return None
        self._has_reported_skip = True
        return _skip_of(skipped.name)

    def _changed_arguments(self) -> str | None:
        """Returns a warning if a replayed call has other arguments than were recorded.

        An edited LLM prompt affects all waiting tasks, so a process reports each name only once a minute.
        """
        names = self._path.changed_arguments[self._changes_seen :]
        self._changes_seen += len(names)
        for name in map(unnumbered, names):
            reported = self._late.confirmation(f"arguments of {name}")
            if not reported.is_set():
                reported.set()
                return f"after `{name}` took an entry with other arguments; if a loop has changed its order, sort its items"
        return None

    def _renamed_step(self, call: Call) -> str | None:
        rename = self._path.unproven_rename(call)
        if not rename or rename.new in self._reported_renames:
            return None
        self._reported_renames.add(rename.new)
        return f"and no longer has {rename.old}; if a delivery was interrupted in that step, it runs again with another key"

    def _lost_attempt(self, call: Call) -> str | None:
        if self._has_run_step or call.kind != "step" or _is_of_question(call):
            return None
        self._has_run_step = True
        # Warn of an interrupted delivery only with a real broker, because tests interrupt the handler after every step.
        if (self._is_durable and call.follows_interruption) or (call.is_new and self._replay.may_have_lost_step(self._attempt)):
            return "after an attempt that ended without a record; if it began there under another name, its key has changed"
        return None
