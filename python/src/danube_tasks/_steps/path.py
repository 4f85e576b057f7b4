"""Decides whether a run of a handler has left the path that its log records. It does no I/O and reads no clock.

A recorded call is *unused* until the handler asks for it. The *mark* is the index of the entry that was returned last. A call
is recorded after the mark at which it began, so an unused call after the mark of a new one shows that the code has changed.
"""

import re
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from .fingerprint import has_same_items

START = -1
"""The mark before any call has returned."""

# The kind of call that records each tag. Entries with other tags never hold a task.
_KINDS = {
    **dict.fromkeys(("step", "try"), "step"),
    **dict.fromkeys(("wait", "begin", "timer"), "wait"),
    **{tag: tag for tag in ("sleep", "spawn", "defer")},
}
_USE_NUMBER = re.compile(r"#\d+$")


@dataclass(slots=True, eq=False)
class Call:
    """A call of this run. The handler's end is one too, of the kind `return` or `fail`."""

    kind: str
    name: str
    mark: int
    fingerprint: str = ""
    is_new: bool = True
    """Whether it had no entry when it began."""
    is_inserted: bool = False


@dataclass(slots=True, eq=False)
class Recorded:
    """The entries of one call, from the index `first` to `last`."""

    kind: str
    name: str
    first: int
    last: int
    is_inserted: bool
    fingerprints: set[str] = field(default_factory=set)
    """Each try may have had other arguments, and its effect."""


class _Arguments(NamedTuple):
    """What a call and its own entry have in common, whatever their use numbers are."""

    kind: str
    name: str
    fingerprint: str


def _arguments_of(call: Call | Recorded, fingerprint: str) -> _Arguments:
    return _Arguments(call.kind, _USE_NUMBER.sub("", call.name), fingerprint)


class Path:
    def __init__(self) -> None:
        self.mark = START
        self.replayed = 0
        """The number of recorded calls that this run has asked for."""
        self.describe: Callable[[str], str] = str
        """Gives the name under which a call appears in a reason."""
        self._recorded: dict[tuple[str, str], Recorded] = {}
        self._asked: dict[tuple[str, str], Call] = {}
        self._unused: OrderedDict[tuple[str, str], Recorded] = OrderedDict()
        # The entries and the calls that were not matched with an equal fingerprint, and the arguments that are among both.
        self._unmatched_entries: dict[_Arguments, set[Recorded]] = {}
        self._unmatched_calls: Counter[_Arguments] = Counter()
        self._confused: dict[_Arguments, None] = {}
        # The fan-outs whose items are now in another order, so that each would get the result of another.
        self._reordered: list[Recorded] = []
        # For each accepted reason, the number of the workers' entries before its latest acceptance.
        self._accepted: dict[str, int] = {}
        # By fingerprint, the calls that were given up for an accepted one with other arguments.
        self._doubtful: dict[str, Recorded] = {}
        # The new calls that were cancelled before they could run, with the number of entries before that.
        self._abandoned: dict[Call, int] = {}

    def add(self, entry: Any) -> None:
        """Takes each entry of a worker once, in order."""
        if (kind := _KINDS.get(entry.tag)) is None:
            return
        key = (kind, entry.name)
        if recorded := self._recorded.get(key):
            recorded.last = entry.index
            recorded.is_inserted |= entry.is_inserted
        else:
            recorded = Recorded(kind, entry.name, entry.index, entry.index, entry.is_inserted)
            self._recorded[key] = recorded
            if call := self._asked.get(key):
                return self._match_call(call)
            self._unused[key] = recorded
        if entry.fingerprint and key in self._unused:
            recorded.fingerprints.add(entry.fingerprint)
            self._unmatched_entries.setdefault(_arguments_of(recorded, entry.fingerprint), set()).add(recorded)

    def accept(self, reason: str, entries: int) -> None:
        """Takes an operator's acceptance, which follows that many entries of workers."""
        self._accepted[reason] = entries

    def ask(self, kind: str, name: str, fingerprint: str, mark: int) -> Call:
        call = self._asked[kind, name] = Call(kind, name, mark, fingerprint)
        if recorded := self._recorded.get((kind, name)):
            self.replayed += 1
            self._unused.pop((kind, name), None)
            call.is_new = False
            if recorded.is_inserted:
                self._insert(call)
            if fingerprint in recorded.fingerprints or not recorded.fingerprints:
                self._match_entry(recorded, fingerprint)
                return call
            if kind == "spawn" and any(has_same_items(fingerprint, known) for known in recorded.fingerprints):
                self._reordered.append(recorded)
        if fingerprint and self._unmatched_entries and (arguments := _arguments_of(call, fingerprint)) in self._unmatched_entries:
            self._unmatched_calls[arguments] += 1
            self._confused[arguments] = None
        return call

    def release(self, kind: str, name: str) -> None:
        """Forgets a call that has recorded nothing, because another one takes its name."""
        if (call := self._asked.get((kind, name))) and call.is_new:
            self._match_call(call)

    def returned(self, call: Call) -> None:
        """Notes that the handler gets the call's value or failure. After an inserted call, its branch is where it was before."""
        recorded = self._recorded.get((call.kind, call.name))
        self.mark = call.mark if recorded is None or recorded.is_inserted else recorded.last

    def abandon(self, call: Call, entries: int) -> None:
        """Notes that a new call has lost a race to one that ended after that many entries. Under its old name it may have won."""
        if call.is_new and (skipped := self.next_unused(call.mark)) and skipped.first < entries:
            self._abandoned[call] = entries

    def is_clear(self, call: Call) -> bool:
        """Returns whether the call may go on, however far the other branches have replayed."""
        return self._skipped_by(call) is None and self.later_hold() is None

    def reason_for(self, call: Call) -> str | None:
        """Returns why the call must not go on, if the other branches replay no further."""
        skipped = self._skipped_by(call)
        if skipped and not self._is_accepted(call, skipped):
            return self._reason(call, skipped)
        return self.later_hold()

    def judge(self, call: Call) -> str | None:
        """Does the same once they have replayed as far as they can, and makes an accepted call an inserted one."""
        reason = self.reason_for(call)
        if reason is None and self._skipped_by(call):
            self._insert(call)
        return reason

    def later_hold(self) -> str | None:
        """Returns the reason that would hold any further call, or None."""
        for call, entries in self._abandoned.items():
            skipped = self.next_unused(call.mark)
            if skipped and skipped.first < entries and not self._is_accepted(call, skipped):
                return self._reason(call, skipped)
        confused = list(self._reordered)
        for arguments in self._confused:
            confused += self._unmatched_entries[arguments]
        for recorded in confused:
            reason = f"would confuse the calls of `{self._shown(recorded)}`, whose arguments were recorded in another order"
            if recorded.first >= self._accepted.get(reason, 0):
                return reason
        return None

    def next_unused(self, mark: int) -> Recorded | None:
        return next(self._unused_after(mark), None) if self._unused else None

    def unreached(self) -> list[tuple[str, str]]:
        """Returns the kind and the name of each unused call."""
        return list(self._unused)

    @property
    def calls(self) -> int:
        """The number of calls that this run has begun."""
        return len(self._asked)

    def has_recorded_after(self, calls: int) -> bool:
        """Returns whether any call but the first `calls` of this run has an entry."""
        return any(key in self._recorded for key in list(self._asked)[calls:])

    def _skipped_by(self, call: Call) -> Recorded | None:
        if not call.is_new:
            # Its next entry would move the mark past whatever was recorded since it began.
            return self.next_unused(self._recorded[call.kind, call.name].last)
        doubtful = self._doubtful.get(call.fingerprint)
        if doubtful and doubtful.last > call.mark and (doubtful.kind, doubtful.name) not in self._asked:
            if not self._is_accepted(call, doubtful):
                return doubtful
        return self.next_unused(call.mark)

    def _unused_after(self, mark: int) -> Iterator[Recorded]:
        return (recorded for recorded in self._unused.values() if recorded.last > mark)

    def _insert(self, call: Call) -> None:
        """Gives up the call that an accepted one may replace. A renamed last step would otherwise hold every later call."""
        call.is_inserted = True
        candidates = self._unused_after(call.mark) if self._accepted else ()
        if replaced := next((old for old in candidates if old.kind == call.kind and self._is_accepted(call, old)), None):
            del self._unused[replaced.kind, replaced.name]
            self._doubtful.update(dict.fromkeys(replaced.fingerprints - {call.fingerprint}, replaced))

    def _is_accepted(self, call: Call, skipped: Recorded) -> bool:
        return skipped.first < self._accepted.get(self._reason(call, skipped), 0)

    def _reason(self, call: Call, skipped: Recorded) -> str:
        action = f"run `{self._shown(call)}`" if call.name else call.kind
        return f"would {action}, but has not reached its recorded `{self._shown(skipped)}`"

    def _shown(self, call: Call | Recorded) -> str:
        return _USE_NUMBER.sub("", self.describe(call.name))

    def _match_entry(self, recorded: Recorded, fingerprint: str) -> None:
        if fingerprint and (entries := self._unmatched_entries.get(arguments := _arguments_of(recorded, fingerprint))):
            entries.discard(recorded)
            if not entries:
                del self._unmatched_entries[arguments]
                self._confused.pop(arguments, None)

    def _match_call(self, call: Call) -> None:
        if self._confused and (arguments := _arguments_of(call, call.fingerprint)) in self._confused:
            self._unmatched_calls[arguments] -= 1
            if not self._unmatched_calls[arguments]:
                del self._confused[arguments]
