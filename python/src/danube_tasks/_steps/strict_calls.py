"""Chooses a step's kind of fingerprint, compares the hidden inputs of strict calls, and warns of what no hold covers."""

from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Any

from .._transport.io import log
from .fingerprint import signature_of
from .hidden_inputs import Identity
from .log import StepLog
from .lookalikes import REMEDY, Lookalikes, Member
from .path import START, Call
from .strict import START_VALUE

_REPEATED = (
    'strict step "%s" is repeated with equal arguments, which do not identify its effect, '
    "so a replay may be held, repeat an effect, or give one call the value of another; "
)
_SHARED_STATE = (
    'strict step "%s" shares a closure or object with a replayed call, whose changes to that are lost, '
    "so a step that takes its item from there repeats an effect; "
    "choose the item outside the step, pass it as an argument, and let a named function get its client itself"
)
_OTHER_DATA = 'strict step "%s" is replayed with other data in its closure or object, so it may get the value of another call; '
_CHANGED_ARGUMENTS = (
    'strict step "%s" has changed its own arguments, so a replay may be held or repeat an effect; '
    "pass only data that stays the same, and let the function get its client itself"
)
_CHANGED_INPUTS = (
    'strict step "%s" has changed the data in its closure or object, which a replay does not restore, '
    "so that may be held or repeat the step; "
)


class StrictCalls:
    def __init__(self, step_log: StepLog, is_dry_run: bool) -> None:
        self.names: set[str] = set()
        """The names of this delivery's steps that are strict, in the code or in the log. Later uses are checked too."""
        self._log = step_log
        self._replay = step_log.replay
        self._is_dry_run = is_dry_run
        self._groups: dict[tuple[str, str], Lookalikes] = {}
        self._by_call: dict[str, Lookalikes] = {}
        # The hidden inputs of the calls that have not run, because they have a result. The opaque objects are kept, so that no
        # other object gets the same id.
        self._replayed_digests: set[str] = set()
        self._replayed_objects: dict[tuple[str, int], Any] = {}

    def fingerprint_of(
        self, name: str, ordinary: str, strict: Identity | None, identify: Callable[[], Identity], numbered: str
    ) -> str:
        """Returns a step's fingerprint of the kind that its entries have, so that it may gain or lose `strict`.

        `strict` is the result of `identify` if the step has that option. The caller holds the lock.
        """
        has_start = self._has_start(numbered)
        if not (has_start or strict):
            return ordinary
        self.names.add(name)
        if not has_start and self._replay.find("step", numbered):
            return ordinary
        return (strict or identify()).fingerprint

    def check(self, name: str, call: Call, identity: Identity) -> None:
        """Holds the task at its next new call if this one, or an earlier lookalike, may have the entries of another."""
        with self._log.lock:
            earlier = self._replay.path.earlier_use(call)
            is_repeated = (name, identity.fingerprint) in self._groups
            shares_object = self._note_objects(call, identity)
            group = self._by_call[call.name] = self._groups.setdefault((name, identity.fingerprint), Lookalikes(name))
            changes = group.add(Member(call.name, identity.hidden, earlier))
            self._replay.path.strict.found.update(dict.fromkeys(changes))
        if self._is_dry_run:
            return
        if is_repeated:
            _warn(_REPEATED + REMEDY, name)
        if changes:
            return
        if shares_object:
            _warn(_SHARED_STATE, name)
        recorded = (earlier and earlier.inputs) or {}
        changed = [key for key, each in identity.hidden.items() if recorded.get(key, each.digest) != each.digest]
        if any(not key.endswith(".__code__") for key in changed):
            _warn(_OTHER_DATA + REMEDY, name)

    def start_value(self, call: Call) -> dict[str, Any]:
        group = self._by_call.get(call.name)
        return {**START_VALUE, **group.start_fields()} if group else START_VALUE

    def note_try(self, name: str, call: Call, before: Identity, after: Identity) -> None:
        if group := self._by_call.get(call.name):
            group.note_try(after.hidden)
        if before.fingerprint != after.fingerprint:
            _warn(_CHANGED_ARGUMENTS, name)
        changed = [each for key, each in before.hidden.items() if each.digest != after.hidden.get(key, each).digest]
        if any(each.is_like_argument for each in changed):
            _warn(_CHANGED_INPUTS + REMEDY, name)
        elif any(each.digest in self._replayed_digests for each in changed):
            _warn(_SHARED_STATE, name)

    def _note_objects(self, call: Call, identity: Identity) -> bool:
        """Notes the hidden inputs of a replayed call. Returns whether a call that will run may need what one has changed."""
        target = signature_of(identity.fingerprint).target
        # Different functions often share a client, but any use of an iterator changes it.
        objects = {("" if issubclass(type(each), Iterator) else target, id(each)): each for each in identity.opaque}
        if not self._replay.find("step", call.name):
            return any(key in self._replayed_objects for key in objects)
        self._replayed_objects.update(objects)
        self._replayed_digests.update(each.digest for each in identity.hidden.values())
        return False

    def _has_start(self, numbered: str) -> bool:
        return self._replay.find("again", numbered) is not None and self._replay.path.has_start(Call("step", numbered, START))


@lru_cache(maxsize=256)
def _warn(text: str, name: str) -> None:
    log.warning(text, name)
