"""The selector of the I/O thread's event loop."""

import selectors
from collections.abc import Callable
from typing import Any

# Consecutive turns of a busy event loop that may pass without polling the sockets.
SKIPPED_POLLS_MAX = 4

# A forked child would share an epoll instance with its parent. `poll` has no state in the kernel.
_Base: Any = getattr(selectors, "PollSelector", selectors.SelectSelector)


class Selector(_Base):  # type: ignore[misc]
    """Lets a short chain of callbacks finish before it polls or wakes other threads, because both hand the GIL over."""

    def __init__(self) -> None:
        super().__init__()
        self.wakeups: list[Callable[[], object]] = []
        self._skipped = 0

    def select(self, timeout: float | None = None) -> Any:
        if timeout == 0 and self._skipped < SKIPPED_POLLS_MAX:
            self._skipped += 1
            return []
        self._skipped = 0
        wakeups, self.wakeups = self.wakeups, []
        for wakeup in wakeups:
            wakeup()
        return super().select(timeout)
