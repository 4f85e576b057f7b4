"""Ties an operator's acceptance to the changes that it has let pass, so that it covers no later edit. It does no I/O.

An acceptance names only a reason, which is the same for every task and every edit. The first delivery that relies on it therefore
records the changes that it has found, and that uses the acceptance up.
"""

import hashlib
import json
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

ACCEPTED_ENTRY_NAME = "accepted changes"
_DIGITS = 16


class Change(NamedTuple):
    """A difference between a call and its entries, which holds the task until it is accepted."""

    reason: str
    entry_index: int
    """The index of the last entry that it concerns. An earlier acceptance does not count."""
    digest: str


def change_of(reason: str, entry_index: int, *details: str) -> Change:
    """Returns a change. `details` tell it from others with the same reason."""
    digest = hashlib.sha256("\n".join(details).encode(errors="surrogatepass")).hexdigest()
    return Change(reason, entry_index, digest[:_DIGITS])


class Acceptances:
    def __init__(self, accepted: Mapping[str, int]) -> None:
        """`accepted` has the number of entries before the last acceptance of each reason."""
        self._accepted = accepted
        self._recorded: set[tuple[str, str]] = set()
        # For each reason, the index of the entry that has used its acceptance. Only a later acceptance counts.
        self._used_at: dict[str, int] = {}

    def add(self, entry: Any) -> None:
        """Reads an `again` entry."""
        if entry.name == ACCEPTED_ENTRY_NAME:
            with suppress(ValueError, KeyError, TypeError, AttributeError):
                for reason, digests in json.loads(entry.value)["changes"].items():
                    self._use(reason, digests, entry.index)

    def hold(self, changes: Iterable[Change]) -> str | None:
        """Returns the reason of the first change that no acceptance covers."""
        return next((change.reason for change in changes if not (self._is_recorded(change) or self._is_accepted(change))), None)

    def unrecorded(self, changes: Iterable[Change]) -> list[Change]:
        """Returns the changes that rely on an unused acceptance."""
        return [change for change in changes if not self._is_recorded(change) and self._is_accepted(change)]

    def use_for(self, changes: Iterable[Change]) -> dict[str, Any] | None:
        """Uses up the acceptances on which these changes rely. Returns the value of the entry to record, if there are any."""
        by_reason: dict[str, list[str]] = {}
        for change in self.unrecorded(changes):
            by_reason.setdefault(change.reason, []).append(change.digest)
        for reason, digests in by_reason.items():
            self._use(reason, digests, self._accepted[reason])
        return {"changes": by_reason} if by_reason else None

    def _use(self, reason: str, digests: list[str], index: int) -> None:
        self._recorded.update((reason, digest) for digest in digests)
        self._used_at[reason] = index

    def _is_recorded(self, change: Change) -> bool:
        return (change.reason, change.digest) in self._recorded

    def _is_accepted(self, change: Change) -> bool:
        return self._accepted.get(change.reason, 0) > max(change.entry_index, self._used_at.get(change.reason, 0))
