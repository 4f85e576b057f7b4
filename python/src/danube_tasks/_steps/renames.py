"""Decides whether a new step may be one that a lost attempt began under another name. It does no I/O.

A worker that dies in a step leaves no record of it. The log therefore lists the step names of each version of the code, before
that version runs a step. A version is *interrupted* if an attempt has ended while its list was the latest, or if its
entries alone lead to a new step.
"""

import json
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, NamedTuple

from .source_names import COMPUTED

ENTRY_NAME = "step names"
# The Python and TypeScript packages find different step names in the same workflow, so each reads only its own lists.
_LANGUAGE = "python"
# The most former step names to list in the message about a possible rename. More would not fit.
_SHOWN_MAX = 3


class _Version(NamedTuple):
    names: Counter[str]
    listed_at: int
    attempt: int
    """The attempt that has listed these step names, or 0 after an operator's retry, which does not keep that number."""


class Rename(NamedTuple):
    new: str
    old: str
    """The names that the step may have had before, quoted for a message."""
    listed_at: int
    """The index of the step log entry that lists the old step names."""

    @property
    def reason(self) -> str:
        return f"would run `{self.new}`, but an interrupted attempt may have run it as {self.old}"


class Renames:
    def __init__(self) -> None:
        self.names: tuple[str, ...] = ()
        """The step names in the running code, once for each call site."""
        self.attempt = 1
        self._latest: _Version | None = None
        self._interrupted: list[_Version] = []
        # The recorded versions of the code that have a step name which the running code lacks.
        self._outdated: list[_Version] = []
        self._is_listed = False

    def add(self, entry: Any) -> bool:
        """Reads the next log entry that the handler has written. Returns whether it is a list of step names."""
        if entry.tag != "again" or entry.name != ENTRY_NAME:
            return False
        with suppress(ValueError, KeyError, TypeError):
            value = json.loads(entry.value)
            names = Counter(value["names"])
            if value.get("language") == _LANGUAGE and (not self._latest or entry.index > self._latest.listed_at):
                attempt = entry.attempt if entry.position else self.attempt
                self._interrupted = self._interrupted_before(attempt, value.get("follows_interruption") is True)
                self._latest = _Version(names, entry.index, attempt)
                if entry.position and names - Counter(self.names):
                    self._outdated.append(self._latest)
            return True
        return False

    def needs_entry(self) -> bool:
        """Returns whether the running code's step names have yet to be listed in the log.

        An entry restarts the retry count, so two versions of the code that crash alternately must not write one each time.
        """
        if self.names and self._latest and not self._is_listed:
            own = Counter(self.names)
            self._is_listed = any(version.names == own for version in (self._latest, *self._interrupted))
        return bool(self.names) and not self._is_listed

    def entry_value(self, follows_interruption: bool) -> dict[str, Any]:
        return {"names": self.names, "language": _LANGUAGE, "follows_interruption": follows_interruption}

    @property
    def are_possible(self) -> bool:
        return bool(self._outdated)

    def to(self, name: str, is_recorded: Callable[[str], bool], follows_interruption: bool = False) -> Iterator[Rename]:
        """Yields a `Rename` for each interrupted version of the code that lacks this step name, and has one that is now gone."""
        return self._since(self._interrupted_before(self.attempt, follows_interruption), name, is_recorded)

    def unproven(self, name: str, is_recorded: Callable[[str], bool]) -> Iterator[Rename]:
        """Yields possible renames like `to`, but for every version of the code. The log does not show every interruption."""
        for version in self._outdated:
            yield from self._since([version], name, is_recorded)

    def _since(self, versions: list[_Version], name: str, is_recorded: Callable[[str], bool]) -> Iterator[Rename]:
        own = Counter(self.names)
        written = name if name in own else max((pattern for pattern in own if _fits(name, pattern)), key=len, default=None)
        if written is None:
            return
        for version in versions:
            # This version of the code already had the step name. A later version that renamed the step would have been stopped
            # before running it.
            if max(version.names[written], version.names[name]) >= own[written]:
                return
            # Recorded steps that the code no longer has are left out, because `Path` already detects them as a divergence.
            if gone := [f"`{old}`" for old in version.names - own if old in own or not is_recorded(old)]:
                yield Rename(name if written == COMPUTED else written, " or ".join(gone[:_SHOWN_MAX]), version.listed_at)

    def _interrupted_before(self, attempt: int, follows_interruption: bool) -> list[_Version]:
        if self._latest and (follows_interruption or self._latest.attempt != attempt or not attempt):
            return [*self._interrupted, self._latest]
        return self._interrupted


def _fits(name: str, pattern: str) -> bool:
    first, *others = pattern.split(COMPUTED)
    if not others or not name.startswith(first):
        return False
    rest = name.removeprefix(first)
    for part in others[:-1]:
        if part not in rest:
            return False
        rest = rest[rest.index(part) + len(part) :]
    return rest.endswith(others[-1])
