"""Checks that a replay makes its *lookalikes* in their recorded order. It does no I/O.

Lookalikes are strict calls that have the same name and fingerprint, but other hidden inputs. A replay in another order would give
one the result of the other, and run that one again. Each start therefore records a digest of every hidden input. Only those that
vary among the lookalikes must stay the same, because a shared client or list need not be as an earlier delivery has left it.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple

from .acceptances import Change, change_of
from .hidden_inputs import Variable
from .strict import EarlierUse

REMEDY = "pass a named function, and add an id to its arguments"

Hidden = dict[str, Variable]


class Member(NamedTuple):
    numbered: str
    hidden: Hidden
    earlier: EarlierUse | None
    """What the log had of this call when it began."""
    fixed: set[str]
    """The hidden inputs that must be as recorded, like arguments, but are not."""

    def digest_of(self, name: str) -> str:
        return self.hidden[name].digest if name in self.hidden else ""


class Lookalikes:
    """The strict calls of one delivery that have the same name and fingerprint."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._members: list[Member] = []
        self._varying: set[str] = set()
        self._after_latest: Hidden = {}
        # The calls by their digests of the varying inputs, and those digests that stand for different calls.
        self._by_digests: dict[tuple[str, ...], list[Member]] = {}
        self._indistinct: set[tuple[str, ...]] = set()
        # The calls that were recorded as ordinary steps. Their order matters only once a new call would run.
        self._ordinary: list[Member] = []

    def add(self, member: Member) -> list[Change]:
        """Notes a call. Returns the changes that it reveals, also in earlier calls."""
        known = len(self._varying)
        self._note_variation(member)
        self._members.append(member)
        unchecked = [member]
        if len(self._varying) > known:
            unchecked = self._members
            self._by_digests.clear()
            self._indistinct.clear()
            self._ordinary.clear()
        changes: list[Change] = []
        if self._varying:
            changes += [change for each in unchecked for change in self._check(each)]
        if len(self._members) == 1 or not self._varying:
            # The first call cannot know in what later ones will differ.
            changes += self._changed_inputs(member, member.fixed)
        if not member.earlier:
            changes += map(self._unknown_order, self._ordinary)
            self._ordinary.clear()
        return changes

    def note_try(self, hidden: Hidden) -> None:
        """Notes the inputs of the latest call as its function has left them."""
        self._after_latest = hidden

    def start_fields(self) -> dict[str, Any]:
        """Returns what the start of the latest call records."""
        fields: dict[str, Any] = {"inputs": {name: each.digest for name, each in self._members[-1].hidden.items()}}
        return {**fields, "varies": sorted(self._varying)} if self._varying else fields

    def _note_variation(self, member: Member) -> None:
        if member.earlier:
            self._varying.update(member.earlier.varies)
        if self._members:
            self._varying |= differing_inputs(self._after_latest, member.hidden)
        self._after_latest = member.hidden

    def _check(self, member: Member) -> Iterator[Change]:
        digests = self._digests_of(member)
        equals = self._by_digests.setdefault(digests, [])
        equals.append(member)
        if digests in self._indistinct or differing_inputs(equals[0].hidden, member.hidden) & self._varying:
            unchecked = [member] if digests in self._indistinct else equals
            yield from (self._unknown_order(each) for each in unchecked if each.earlier and each.earlier.is_strict)
            self._indistinct.add(digests)
        if not member.earlier:
            return
        if not member.earlier.is_strict:
            self._ordinary.append(member)
        elif member.earlier.inputs is None:
            yield self._unknown_order(member)
        else:
            yield from self._changed_inputs(member, self._varying, counts_absence=True)

    def _changed_inputs(self, member: Member, names: set[str], counts_absence: bool = False) -> Iterator[Change]:
        if not member.earlier or (recorded := member.earlier.inputs) is None:
            return
        for name in sorted(names):
            if recorded.get(name, "") != member.digest_of(name) and (counts_absence or name in recorded):
                reason = f"would call the strict step `{self._name}` with another closure or object than it has recorded"
                yield change_of(reason, member.earlier.entry_index, member.numbered, name, member.digest_of(name))

    def _unknown_order(self, member: Member) -> Change:
        assert member.earlier
        reason = (
            f"would rely on the order of the calls of the strict step `{self._name}`, "
            f"which differ only in a closure or object; {REMEDY}"
        )
        return change_of(reason, member.earlier.entry_index, member.numbered, *self._digests_of(member))

    def _digests_of(self, member: Member) -> tuple[str, ...]:
        return tuple(map(member.digest_of, sorted(self._varying)))


def differing_inputs(one: Hidden, other: Hidden) -> set[str]:
    """Returns the names of the hidden inputs in which two calls differ."""
    changed = {name for name in one.keys() & other.keys() if not one[name].is_same(other[name])}
    return changed | (one.keys() ^ other.keys())
