"""Decides how long a replay waits for a *late* branch: one that lags because it awaits something other than a durable call."""

import threading
import time
from functools import lru_cache

from .path import Path, unnumbered
from .store import BrokerStore, StepStore

# How long other branches get to reach their next recorded call during a replay, in seconds.
REPLAY_QUIET_S = 1.0
# The polling interval. `REPLAY_QUIET_S` is measured by counting polls, so that a stall of the process does not use it up.
POLL_S = 0.01
# After this many timeouts, a delivery stops waiting for lagging branches. If a deploy has removed a step from a long loop, every
# iteration would otherwise time out.
_TIMEOUTS_MAX = 3
# For up to this many seconds after a wait for a lagging branch has timed out, the tasks of that partition skip the same wait.
# Thousands of them would otherwise take up all of the worker's slots.
_CONFIRMED_S = 60


@lru_cache(maxsize=256)
def _confirmation(partition: str, subject: str, period: int) -> threading.Event:
    return threading.Event()


class LateBranches:
    def __init__(self, task: str, path: Path, store: StepStore, is_enabled: bool) -> None:
        self.is_enabled = is_enabled
        self.quiet_s = REPLAY_QUIET_S
        self.busy: set[object] = set()
        """The handler's branches that are known to be active: in `ctx.progress` or `ctx.submit`, or between calls in a race."""
        self._partition = task.rpartition("@")[0]
        self._path = path
        self._store = store
        self._given_up_before = 0
        self._awaited_entries = 0
        self._timeouts = 0
        # `_polls` counts the polls since the handler last began a durable call. `_calls` is its call count then, to detect the
        # next one.
        self._polls = 0
        self._calls = 0

    def confirmation(self, subject: str) -> threading.Event:
        """Returns a flag that is set if a wait for `subject` has recently timed out.

        All tasks of this partition in this process share the flag.
        """
        # Without a real broker, always wait in full for lagging branches. Skipping the wait can put a task on hold by mistake,
        # and a test or a deploy check would not redeliver it.
        if not isinstance(self._store, BrokerStore):
            return threading.Event()
        return _confirmation(self._partition, subject, int(time.monotonic() // _CONFIRMED_S))

    def missing(self, entries: int) -> str | None:
        """Returns the name of a call among the first `entries` log entries that a lagging branch may still replay, if any."""
        unused = self._path.unused_between(self._given_up_before, entries) if self.is_enabled else None
        return unnumbered(unused.name) if unused else None

    def give_up(self, entries: int) -> None:
        self._given_up_before = max(self._given_up_before, entries)

    def should_wait(self, entries: int) -> bool:
        """Returns whether to keep waiting for a lagging branch to replay its calls among the first `entries` log entries.

        If so, the caller sleeps for `POLL_S` and asks again.
        """
        if not self.is_enabled or self._timeouts == _TIMEOUTS_MAX:
            return False
        missing = self.missing(entries)
        if not self.busy and (missing is None or self.confirmation(missing).is_set()):
            self.give_up(entries)
            # The divergence check (`Gate`) also polls this method, with a smaller `entries`. Its polls must not restart the
            # timeout of another caller's wait.
            if entries >= self._awaited_entries:
                self._polls = 0
            return False
        self._awaited_entries = entries
        if not self._polls or self._calls != self._path.calls:
            self._polls = 0
            self._calls = self._path.calls
            self._store.allow(self.quiet_s)
        self._polls += 1
        if self._polls * POLL_S <= self.quiet_s:
            return True
        if missing and not self.busy:
            self.confirmation(missing).set()
        self.busy.clear()
        self.give_up(entries)
        self._timeouts += 1
        self._polls = 0
        return False
