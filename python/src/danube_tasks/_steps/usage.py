"""Estimates how much of the broker's limits a step log has used."""

from typing import Any

LOG_ENTRIES = 10_000
LOG_LEN = 64 << 20
# A warning is logged when a step log is this many percent full, and again every `_WARNING_INTERVAL` percentage points.
_WARNING_FROM = 80
_WARNING_INTERVAL = 5


class Usage:
    """The entries and bytes that a step log has used, without the children's messages, which a worker cannot read back."""

    def __init__(self) -> None:
        self.percent = 0
        """How full the step log was when the handler last wrote an entry, in percent.

        Signals and child outcomes that arrive later are included only once the handler writes its next entry.
        """
        self._entries = 0
        self._len = 0
        self._signals_len = 0

    def add(self, entry: Any) -> None:
        """Counts a log entry. Call it once for each step, spawn, signal and child outcome."""
        size = sum(len(name.encode()) for name in entry.withdraws) if entry.tag == "withdraw" else len(entry.value)
        self._len += size
        kind = entry.kind
        if kind == "signal":
            self._entries += 1
            self._signals_len += size
        elif kind != "outcome":
            # A spawn reserves entries for the broker's confirmation and its children's outcomes. Signals may use only half of the
            # log's bytes.
            self._entries += 2 + entry.count if kind == "spawn" else 1
            self.percent = max(100 * self._entries // LOG_ENTRIES, 100 * max(self._len, 2 * self._signals_len) // LOG_LEN)

    def needs_warning(self, earlier_percent: int) -> bool:
        return self.percent >= _WARNING_FROM and self.percent // _WARNING_INTERVAL > earlier_percent // _WARNING_INTERVAL
