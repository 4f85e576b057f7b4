"""Chooses a step's kind of fingerprint, compares the hidden inputs of strict calls, and warns of what no hold covers."""

import json
from collections.abc import Callable, Hashable
from functools import lru_cache, partial
from typing import Any

from .._transport.io import log
from .acceptances import Change, change_of
from .entries import json_step
from .exact import HiddenTexts
from .fingerprint import hash_in, signature_of
from .hidden_inputs import Fixed, Identity, is_immutable
from .input_state import State, is_mostly_data, state_of
from .log import StepLog
from .lookalikes import REMEDY, Hidden, Lookalikes, Member, differing_inputs
from .lost_changes import ENTRY_NAME, Changes, LostChanges, Replayed, changes_between, possible_changes
from .outer_scope import OuterScope
from .path import START, Call
from .strict import INTERRUPTED, START_VALUE

_PASS_ITEM = "pass a step its item, and make changes outside it"
_LOST_CHANGES = "would run the strict step `{}` without the changes that a replayed step has made to its inputs; " + _PASS_ITEM
_STALE_DATA = "would give data to another task without the changes that a replayed step has made to its inputs; " + _PASS_ITEM
_REPEATED = (
    'strict step "%s" is repeated with equal arguments, which do not identify its effect, '
    "so a replay may be held, repeat an effect, or give one call the value of another; "
)
_OTHER_NAME = (
    'strict step "%s" is repeated under another name with equal arguments, which do not identify its effect, '
    "so a replay repeats an effect if the step takes its item from a global variable; "
)
_SHARED_STATE = (
    'strict step "%s" shares a closure or object with a replayed call, whose changes to that are lost, '
    "so a step that takes its item from there repeats an effect; "
    "choose the item outside the step, pass it as an argument, and let a named function get its client itself"
)
_OTHER_DATA = (
    'strict step "%s" is replayed with other data in its closure or object (%s), so it may get the value of another call; '
)
_CHANGED_ARGUMENTS = (
    'strict step "%s" has changed its own arguments, so a replay may be held or repeat an effect; '
    "pass only data that stays the same, and let the function get its client itself"
)
_CHANGED_INPUTS = (
    'strict step "%s" has changed the data in its closure or object, which a replay does not restore, '
    f"so that may be held; {_PASS_ITEM}"
)


class StrictCalls:
    def __init__(self, step_log: StepLog, outer: OuterScope, texts: HiddenTexts, is_dry_run: bool) -> None:
        self.names: set[str] = set()
        """The names of this delivery's steps that are strict, in the code or in the log. Later uses are checked too."""
        self._log = step_log
        self._replay = step_log.replay
        self._outer = outer
        self._texts = texts
        self._is_dry_run = is_dry_run
        self.with_changed_inputs: set[str] = set()
        """The calls whose try in this delivery has changed their inputs. Only a replay restores those for the next try."""
        self._groups: dict[tuple[str, str], Lookalikes] = {}
        self._by_call: dict[str, Lookalikes] = {}
        self._lost = LostChanges()
        self._first_calls: dict[Hashable, tuple[str, Hidden]] = {}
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

    def check(self, name: str, call: Call, identity: Identity, identify: Callable[[], Identity]) -> None:
        """Holds the task at its next new call if this one, or an earlier lookalike, may have the entries or item of another."""
        with self._log.lock:
            self._replay.path.called_strict(call)
            earlier = self._replay.path.earlier_use(call)
            result = self._replay.find("step", call.name)
            recorded = self._replay.input_changes.by_step.get(call.name)
            is_repeated = (name, identity.fingerprint) in self._groups
            first_name = self._first_name_of(name, identity)
            shares_state = self._note_objects(identity, is_replayed=bool(result))
            group = self._by_call[call.name] = self._groups.setdefault((name, identity.fingerprint), Lookalikes(name))
            digests = (earlier and earlier.inputs) or {}
            differing = [key for key, each in identity.hidden.items() if digests.get(key, each.digest) != each.digest]
            fixed = {key for key in differing if self._is_fixed(identity, key, bool(result), recorded)}
            changes = group.add(Member(call.name, identity.hidden, earlier, fixed))
            if result and recorded:
                replayed = self._replayed(name, identity, result)._replace(
                    data_now=partial(_data_now, identity, identify, self._texts)
                )
                self._lost.add(replayed, state_of(identity.values, self._texts), recorded)
                self._replay.path.strict.before_passing_data = partial(_stale_data_in, self._lost)
            elif not result and self._lost:
                state = state_of(identity.values, self._texts)
                shares_state |= self._lost.may_matter_to(state)
                if (entry_index := self._lost.missed_by(_likeness_of(name, identity), state)) is not None:
                    changes.append(change_of(_LOST_CHANGES.format(name), entry_index, str(entry_index)))
            self._replay.path.strict.found.update(dict.fromkeys(changes))
        if self._is_dry_run:
            return
        if is_repeated:
            _warn(_REPEATED + REMEDY, name)
        if first_name != name:
            _warn(_OTHER_NAME + REMEDY, first_name)
        if shares_state and not changes:
            _warn(_SHARED_STATE, name)
        if variables := [key.rpartition(".")[2] for key in differing if not key.endswith(".__code__")]:
            _warn(_OTHER_DATA + REMEDY, name, ", ".join(variables))

    def start_value(self, call: Call) -> dict[str, Any]:
        group = self._by_call.get(call.name)
        return {**START_VALUE, **(group.start_fields() if group else {}), **self._replay.path.strict.start_fields(call.name)}

    def watch_try(self, name: str, call: Call, before: Identity, identify: Callable[[], Identity]) -> Callable[[], None]:
        """Call this before a try. Returns the function that records what the try has changed in its inputs."""
        state = state_of(before.values, self._texts)

        def on_end() -> None:
            after = identify()
            if group := self._by_call.get(call.name):
                group.note_try(after.hidden)
            if changes := changes_between(state, state_of(after.values, self._texts)):
                self._log.record_before_next(json_step("again", ENTRY_NAME, {"step": call.name, **changes._asdict()}))
                self.with_changed_inputs.add(call.name)
            if before.fingerprint != after.fingerprint:
                _warn(_CHANGED_ARGUMENTS, name)
            elif changes and (changes.taken or any(_is_local(self._outer, before, key) for key in changes.changed)):
                _warn(_CHANGED_INPUTS, name)

        return on_end

    def note_failure(self, name: str, identity: Identity, result: Any) -> None:
        """Notes a step that has failed without running in this delivery. An interrupted try has not recorded its changes."""
        if json.loads(result.value)["type"] == INTERRUPTED:
            state = state_of(identity.values, self._texts)
            if changes := possible_changes(state, [*identity.hidden, "data"]):
                with self._log.lock:
                    self._lost.add(self._replayed(name, identity, result), state, changes)

    def _replayed(self, name: str, identity: Identity, result: Any) -> Replayed:
        return Replayed(result.index, _likeness_of(name, identity), partial(_is_local, self._outer, identity), None)

    def _is_fixed(self, identity: Identity, name: str, has_result: bool, changes: Changes | None) -> bool:
        is_changed = changes is not None and name in changes.changed
        match identity.hidden[name].fixed:
            case Fixed.ALWAYS if not is_changed:
                return True
            case Fixed.ALWAYS | Fixed.IF_LOCAL:
                return _is_local(self._outer, identity, name)
            case Fixed.IF_UNCHANGED:
                return has_result and not is_changed
            case Fixed.IF_UNCHANGED_AND_LOCAL:
                return has_result and not is_changed and _is_local(self._outer, identity, name)
            case _:
                return False

    def _first_name_of(self, name: str, identity: Identity) -> str:
        """Returns the name of the first call that nothing but its name tells from this one."""
        first_name, hidden = self._first_calls.setdefault(_likeness_of("", identity), (name, identity.hidden))
        return name if differing_inputs(hidden, identity.hidden) else first_name

    def _note_objects(self, identity: Identity, is_replayed: bool) -> bool:
        """Notes the opaque objects of a replayed call. Returns whether a call that will run shares one and its function."""
        target = signature_of(identity.fingerprint).target
        objects = {(target, id(each)): each for each in identity.opaque}
        if is_replayed:
            self._replayed_objects.update(objects)
        return not is_replayed and any(key in self._replayed_objects for key in objects)

    def _has_start(self, numbered: str) -> bool:
        return self._replay.find("again", numbered) is not None and self._replay.path.has_start(Call("step", numbered, START))


def _is_local(outer: OuterScope, identity: Identity, name: str) -> bool:
    """Returns whether an input is made anew in each delivery, like the function that has captured it."""
    owners = (identity.values.get(name), identity.functions.get(name.rpartition(".")[0]))
    return not outer.leads_to(*(owner for owner in owners if not is_immutable(owner)))


def _stale_data_in(lost: LostChanges) -> Change | None:
    entry_index = lost.first_with_stale_data()
    return None if entry_index is None else change_of(_STALE_DATA, entry_index, str(entry_index))


def _data_now(identity: Identity, identify: Callable[[], Identity], texts: HiddenTexts) -> State:
    # A variable may have got another value since the call, but a loop's must not hide the object that the call had.
    values = {**identify().values, **{name: value for name, value in identity.values.items() if not is_immutable(value)}}
    return state_of({name: value for name, value in values.items() if is_mostly_data(value, texts)}, texts)


def _likeness_of(name: str, identity: Identity) -> Hashable:
    # Equal arguments under two names may be two instalments. Without arguments, a name does not reach the function.
    own_name = name if hash_in(identity.fingerprint) else ""
    return own_name, identity.fingerprint, tuple(each.digest for each in identity.hidden.values())


@lru_cache(maxsize=256)
def _warn(text: str, *names: str) -> None:
    log.warning(text, *names)
