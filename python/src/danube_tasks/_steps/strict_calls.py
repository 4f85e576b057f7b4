"""Chooses a step's kind of fingerprint, compares the hidden inputs of strict calls, and warns of what no hold covers."""

import json
from collections.abc import Callable, Hashable
from functools import lru_cache
from typing import Any

from .._transport.io import log
from .acceptances import change_of
from .entries import json_step
from .fingerprint import hash_in, signature_of
from .hidden_inputs import Identity
from .input_state import state_of
from .log import StepLog
from .lookalikes import REMEDY, Lookalikes, Member
from .lost_changes import ENTRY_NAME, Changes, LostChanges, changes_between, possible_changes
from .path import START, Call
from .strict import INTERRUPTED, START_VALUE

_PASS_ITEM = "choose the item outside the step, and pass it as an argument"
_LOST_CHANGES = "would run the strict step `{}` without the changes that a replayed step has made to its inputs; " + _PASS_ITEM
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
    f"so that may be held; {_PASS_ITEM}"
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
        self._lost = LostChanges()
        # The opaque objects of the calls that have a result, by function. They are kept, so that no other gets the same id.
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
        """Holds the task at its next new call if this one, or an earlier lookalike, may have the entries or item of another."""
        with self._log.lock:
            earlier = self._replay.path.earlier_use(call)
            result = self._replay.find("step", call.name)
            recorded = self._replay.input_changes.by_step.get(call.name)
            is_repeated = (name, identity.fingerprint) in self._groups
            shares_state = self._note_objects(identity, is_replayed=bool(result))
            group = self._by_call[call.name] = self._groups.setdefault((name, identity.fingerprint), Lookalikes(name))
            changes = group.add(Member(call.name, identity.hidden, earlier, _fixed_in(identity, bool(result), recorded)))
            if result and recorded:
                self._lost.add(result.index, _likeness_of(name, identity), state_of(identity.values), recorded)
            elif not result and self._lost:
                state = state_of(identity.values)
                shares_state |= self._lost.may_matter_to(state)
                if (entry_index := self._lost.repeated_by(_likeness_of(name, identity), state)) is not None:
                    changes.append(change_of(_LOST_CHANGES.format(name), entry_index, call.name))
            self._replay.path.strict.found.update(dict.fromkeys(changes))
        if self._is_dry_run:
            return
        if is_repeated:
            _warn(_REPEATED + REMEDY, name)
        if changes:
            return
        if shares_state:
            _warn(_SHARED_STATE, name)
        digests = (earlier and earlier.inputs) or {}
        changed = [key for key, each in identity.hidden.items() if digests.get(key, each.digest) != each.digest]
        if any(not key.endswith(".__code__") for key in changed):
            _warn(_OTHER_DATA + REMEDY, name)

    def start_value(self, call: Call) -> dict[str, Any]:
        group = self._by_call.get(call.name)
        return {**START_VALUE, **group.start_fields()} if group else START_VALUE

    def watch_try(self, name: str, call: Call, before: Identity, identify: Callable[[], Identity]) -> Callable[[], None]:
        """Call this before a try. Returns the function that records what the try has changed in its inputs."""
        state = state_of(before.values)

        def on_end() -> None:
            after = identify()
            if group := self._by_call.get(call.name):
                group.note_try(after.hidden)
            if changes := changes_between(state, state_of(after.values)):
                self._log.record_before_next(json_step("again", ENTRY_NAME, {"step": call.name, **changes._asdict()}))
            if before.fingerprint != after.fingerprint:
                _warn(_CHANGED_ARGUMENTS, name)
            elif changes and (changes.taken or _fixed_in(before, False, None) & changes.changed.keys()):
                _warn(_CHANGED_INPUTS, name)

        return on_end

    def note_failure(self, name: str, identity: Identity, result: Any) -> None:
        """Notes a step that has failed without running in this delivery. An interrupted try has not recorded its changes."""
        if json.loads(result.value)["type"] == INTERRUPTED:
            state = state_of(identity.values)
            if changes := possible_changes(state, [*identity.hidden, "data"]):
                with self._log.lock:
                    self._lost.add(result.index, _likeness_of(name, identity), state, changes)

    def _note_objects(self, identity: Identity, is_replayed: bool) -> bool:
        """Notes the opaque objects of a replayed call. Returns whether a call that will run shares one and its function."""
        target = signature_of(identity.fingerprint).target
        objects = {(target, id(each)): each for each in identity.opaque}
        if is_replayed:
            self._replayed_objects.update(objects)
        return not is_replayed and any(key in self._replayed_objects for key in objects)

    def _has_start(self, numbered: str) -> bool:
        return self._replay.find("again", numbered) is not None and self._replay.path.has_start(Call("step", numbered, START))


def _fixed_in(identity: Identity, has_result: bool, changes: Changes | None) -> set[str]:
    unchanged = identity.hidden.keys() - (changes.changed if changes else ()) if has_result else ()
    return {
        name
        for name, each in identity.hidden.items()
        if each.is_like_argument or (each.may_be_like_argument and name in unchanged)
    }


def _likeness_of(name: str, identity: Identity) -> Hashable:
    # Equal arguments under two names may be two instalments. Without arguments, a name does not reach the function.
    own_name = name if hash_in(identity.fingerprint) else ""
    return own_name, identity.fingerprint, tuple(each.digest for each in identity.hidden.values())


@lru_cache(maxsize=256)
def _warn(text: str, name: str) -> None:
    log.warning(text, name)
