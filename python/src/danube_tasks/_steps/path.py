"""Decides whether a handler's durable calls have diverged from its step log. It does no I/O and reads no clock.

A recorded call is *unused* until the handler makes it again. The *mark* is the replay position: the index of the entry whose
result the handler got last. A call is always recorded after the mark at which it began. So if the handler makes a new call while
an unused one lies after the mark, the code has changed. An unused call before the mark may be the new one, renamed and moved,
unless their argument fingerprints show otherwise. After a failure the mark is unreliable: a concurrent branch that the handler
had abandoned may have moved it, and may now be awaited.

A new call that an operator has accepted is *inserted*: it does not move the mark. A *marker* is an `again` entry, which stands
for a call that has no result but may have had its side effect. The *start* of a strict step is ordered like a try instead.
"""

import json
import math
import re
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import Any, NamedTuple

from .acceptances import Acceptances, Change, change_of
from .exchanges import Exchanges
from .fingerprint import Signature, has_other_target, hash_in, is_alike, is_of_agent, is_reordered, signature_of
from .frontier import Frontier
from .patches import Patches, place_before
from .questions import SIGNAL_PATTERN, Questions
from .recorded import Recorded
from .renames import Rename, Renames
from .strict import EarlierUse, Start
from .strict_changes import StrictChanges

START = -1
"""The replay's log index (the mark) before any call has returned."""

# For each tag of a step log entry, the kind of call that writes it. Entries with other tags never count as a divergence.
_KINDS = {
    **dict.fromkeys(("step", "try"), "step"),
    **dict.fromkeys(("wait", "begin", "timer"), "wait"),
    **{tag: tag for tag in ("sleep", "spawn", "defer", "withdraw")},
}
KINDS_WITH_EFFECTS = ("step", "spawn", "defer")
# A withdrawal is held like an effect. A skipped one holds no other call, since it cannot be repeated.
_KINDS_THAT_ACT = (*KINDS_WITH_EFFECTS, "withdraw")
WITH_ACK = "submit_with_ack"
_CONTINUE_WITH = "continue_with"
# For each kind of new call, the kinds of recorded calls whose work it may have taken over in a deploy.
_REPLACEABLE = {
    "step": ("step", "spawn"),
    "spawn": ("spawn", "step"),
    "defer": ("defer", "step"),
    "submit": ("step", "spawn"),
}
# When a step's arguments have changed, they are compared with at most this many recorded steps of the same name.
_COMPARED_MAX = 200
# What tells the uses of a name apart: a number, or for the wait of a question its signal.
_USE_NUMBER = re.compile(rf"(#\d+|/{SIGNAL_PATTERN})$")
_UNFIT_STATE = "would fail with InvalidPayload, because the data from its previous task no longer fits its type"


def unnumbered(name: str) -> str:
    return _USE_NUMBER.sub("", name)


def shown_kind(kind: str) -> str:
    """Returns the word before a recorded call's name in a message. A withdrawal needs one, since it has the name of a `defer`."""
    return "withdraw " if kind == "withdraw" else ""


def _kind_of(entry: Any) -> str | None:
    if entry.tag == "again":
        # A value of another shape is ignored, because a worker on the HTTP API may use the tag `again` in another way.
        with suppress(ValueError, KeyError, TypeError):
            return _KINDS[json.loads(entry.value)["tag"]]
    return _KINDS.get(entry.tag)


@dataclass(slots=True, eq=False)
class Call:
    """A durable call that the handler makes in this run. Its end counts as one too, of the kind `return` or `fail with TYPE`."""

    kind: str
    name: str
    mark: int
    fingerprint: str = ""
    is_new: bool = True
    """Whether the call had no entry in the step log when it began."""
    is_inserted: bool = False
    is_repeat: bool = False
    """Whether the handler has already got this call's result in this run. A repeat does not advance the replay position."""
    stored_fingerprint: str = ""
    """The full argument fingerprint to store in the step log. `fingerprint` is only the hash used to match recorded calls."""
    was_reached_before: bool = False
    """Whether every result before this call was replayed, which means that an earlier delivery also got as far as this call."""
    is_part_of_question: bool = False

    @property
    def follows_interruption(self) -> bool:
        return self.was_reached_before and self.is_new and not self.is_inserted


def has_written_name(call: Call) -> bool:
    """Returns whether the call is a step whose name comes from the application, and not from a library."""
    return call.kind == "step" and not (call.is_part_of_question or is_of_agent(call.stored_fingerprint))


class _ChangedAfterPatch(NamedTuple):
    """A replayed step that differs from its entry, and follows an answer of `patched` which the code had not asked for."""

    patch: str
    change: Change


class _Arguments(NamedTuple):
    """The key that matches a call to a log entry by its arguments, ignoring the name's suffix such as `#2`."""

    kind: str
    name: str
    fingerprint: str


def _arguments_of(call: Call | Recorded, fingerprint: str) -> _Arguments:
    return _Arguments(call.kind, unnumbered(call.name), fingerprint)


def _has_changed_kind(call: Call, old: Recorded) -> bool:
    """Returns whether a step, spawn or `defer` has the name of a recorded one of another kind."""
    have_effects = old.kind in KINDS_WITH_EFFECTS and call.kind in KINDS_WITH_EFFECTS
    return have_effects and old.kind != call.kind and unnumbered(old.name) == unnumbered(call.name)


class Labels:
    """Names calls in the message that says why a task is on hold.

    The parts of a `Path` refer to this instead of to the path, so that no cycle keeps a delivery's calls in memory.
    """

    def __init__(self) -> None:
        self.describe: Callable[[str], str] = str

    def of(self, name: str) -> str:
        return unnumbered(self.describe(name))


class Path:
    def __init__(self) -> None:
        self.mark = START
        self.highest_mark = START
        self.replayed = 0
        """The number of recorded calls that this run has replayed."""
        self.labels = Labels()
        self.changed_arguments: list[str] = []
        """The names of the replayed calls whose arguments differ from the recorded ones."""
        self.objections: Callable[[], Iterable[tuple[str, str]]] = tuple
        """Returns the recorded steps at which the Pydantic AI adapter has found a divergence, each with the reason."""
        self.tool_changes: Callable[[bool], Iterable[Change]] | None = None
        """Returns that adapter's changes to approved arguments. Its parameter includes the calls that are not yet made."""
        self.taken_signals: dict[str, str] = {}
        """The name of the signal that each recorded wait has taken."""
        self.has_unfit_state = False
        """Whether the task is a successor whose data the running code cannot read."""
        self.has_successor = False
        """Whether the handler has called `continue_with`."""
        self.renames = Renames()
        self.frontier = Frontier()
        self.patches = Patches()
        self.questions = Questions()
        self.strict = StrictChanges(self.renames, self.labels.of)
        self._first_failure = math.inf
        self._recorded: dict[tuple[str, str], Recorded] = {}
        self._asked: dict[tuple[str, str], Call] = {}
        self._unused: OrderedDict[tuple[str, str], Recorded] = OrderedDict()
        # The step log entries without a call of the same name and arguments, and the calls without such an entry. Arguments that
        # appear in both go into `_confused`: they show that the calls were reordered.
        self._unmatched_entries: dict[_Arguments, set[Recorded]] = {}
        self._unmatched_calls: Counter[_Arguments] = Counter()
        self._confused: dict[_Arguments, None] = {}
        # The fan-outs whose items are now in another order, so that an item would get the result of another.
        self._reordered: list[Recorded] = []
        # For each divergence that an operator has accepted, by its reason: how many step log entries the handler had written when
        # it was last accepted.
        self._accepted: dict[str, int] = {}
        self._acceptances = Acceptances(self._accepted)
        # The recorded calls that were presumed replaced when an operator accepted a new call with other arguments. They are keyed
        # by argument fingerprint or hash, because a later call that matches may be the real replacement.
        self._doubtful: dict[str, list[Recorded]] = {}
        # The fan-out calls that now spawn fewer children than the step log has recorded.
        self._shortened: list[Recorded] = []
        # The fingerprints of the agent runs that the handler has begun, or that an accepted code change has replaced. The
        # Pydantic AI adapter decides whether skipping their recorded steps is a divergence.
        self._known_runs: set[str] = set()
        # For each kind and name of call: the recorded fingerprints that no call has matched yet, by their argument hash.
        self._by_name: dict[tuple[str, str], dict[str, str]] = {}
        # The new calls that were cancelled before they could run, each with the number of log entries replayed by then.
        self._abandoned: dict[Call, int] = {}
        self._exchanges: Exchanges[Recorded] = Exchanges()
        # The steps after an unasked patch whose change of function holds the task.
        self._replaced_after_patch: list[_ChangedAfterPatch] = []
        # The unasked patches and the names of the steps after them whose change gets only a warning, as an ordered set.
        self._edited_after_patch: dict[tuple[str, str], None] = {}
        # The marks at which the handler has called `submit_with_ack`.
        self._submit_marks: set[int] = set()

    def add(self, entry: Any) -> None:
        """Adds a log entry that the handler has written. Call it once for each entry, in order."""
        if entry.is_failure:
            self._first_failure = min(self._first_failure, entry.index)
        if entry.tag == "patch":
            self.patches.add(entry)
        elif entry.tag == "again":
            self._acceptances.add(entry)
        self.questions.add(entry)
        if (kind := _kind_of(entry)) is None:
            return
        if entry.position:
            self.renames.note_progress(entry.attempt)
        key = (kind, entry.name)
        if key not in self._recorded:
            self._recorded[key] = Recorded(kind, entry.name, entry.index, entry.index, entry.is_inserted)
            if call := self._asked.get(key):
                self._match_call(call)
            if kind == "step":
                self.patches.add_step(entry.name)
        recorded = self._recorded[key]
        recorded.add(entry)
        # A replay may skip a call that is recorded without a result (`again`), unless it is a step or a spawn. Only those may
        # have had a side effect that a renamed call would repeat.
        if key not in self._asked and (entry.tag != "again" or kind in ("step", "spawn")):
            self._unused[key] = recorded
        if not entry.fingerprint or key not in self._unused:
            return
        recorded.all_stored.add(entry.fingerprint)
        if fingerprint := hash_in(entry.fingerprint):
            recorded.stored_fingerprint = entry.fingerprint
            self._by_name.setdefault((kind, unnumbered(entry.name)), {})[fingerprint] = entry.fingerprint
            recorded.fingerprints.add(fingerprint)
            self._unmatched_entries.setdefault(_arguments_of(recorded, fingerprint), set()).add(recorded)

    def accept(self, reason: str, entries: int) -> None:
        """Notes that an operator has accepted the divergence `reason` after the handler wrote `entries` step log entries."""
        self._accepted[reason] = entries

    def accepted_since(self, entries: int) -> list[str]:
        """Returns the reasons that an operator has accepted after the handler wrote `entries` step log entries."""
        return [reason for reason, written in self._accepted.items() if written >= entries]

    @property
    def has_unused_acceptance(self) -> bool:
        """Whether a change relies on an acceptance that the log does not tie to it yet."""
        return bool(self._accepted and self._acceptances.unrecorded(self._changes()))

    def use_acceptances(self) -> dict[str, Any] | None:
        """Ties the unused acceptances to the changes that rely on them. Returns the value of the entry to record, if any."""
        # The tool calls of one response are made one by one, but an operator accepts their change once.
        return self._acceptances.use_for(self._changes(includes_pending=True)) if self._accepted else None

    def ask(self, kind: str, name: str, stored_fingerprint: str, mark: int) -> Call:
        fingerprint = self._recorded_hash(kind, name, stored_fingerprint)
        call = self._asked[kind, name] = Call(kind, name, mark, fingerprint, stored_fingerprint=stored_fingerprint)
        call.was_reached_before = self.frontier.was_reached_before
        if question := self.questions.link(kind, name):
            call.is_part_of_question = True
            # The new parts of a question that was accepted, or is asked again after a retry, have no place in the recorded order.
            asked = self._recorded["step", question.step]
            call.is_inserted = (asked.is_inserted or asked.has_marker) and not self.has_entries(call)
        if is_of_agent(stored_fingerprint):
            self._known_runs.add(stored_fingerprint)
        recorded = self._recorded.get((kind, name))
        if (self._unused or self.strict.are_possible) and kind == "step":
            self.strict.called(name, stored_fingerprint)
            if not (recorded and recorded.has_result):
                self.strict.began(name, stored_fingerprint, recorded)
        if kind in ("spawn", "defer") and not recorded:
            self.strict.passes_data()
        if recorded:
            self.replayed += 1
            self._unused.pop((kind, name), None)
            call.is_new = False
            if fingerprint and hash_in(recorded.stored_fingerprint) not in ("", hash_in(stored_fingerprint)):
                self.changed_arguments.append(name)
            if recorded.is_inserted:
                self._insert(call)
            if kind == "step" and (len(recorded.all_stored) > 1 or stored_fingerprint not in recorded.all_stored):
                self._exchanges.replayed(unnumbered(name), stored_fingerprint, recorded, recorded.all_stored)
            if fingerprint in recorded.fingerprints or not recorded.fingerprints:
                self._match_entry(recorded, fingerprint)
                return call
            if kind == "spawn" and is_reordered(recorded.stored_fingerprint, stored_fingerprint):
                self._reordered.append(recorded)
        elif kind == "step" and self._exchanges.are_possible:
            self._exchanges.began(unnumbered(name), stored_fingerprint)
        if fingerprint and self._unmatched_entries and (arguments := _arguments_of(call, fingerprint)) in self._unmatched_entries:
            self._unmatched_calls[arguments] += 1
            self._confused[arguments] = None
        return call

    def compare(self, call: Call, is_strict: bool, has_named_function: Callable[[], bool]) -> None:
        """Compares a step that has entries with the last of them."""
        recorded = self._recorded[call.kind, call.name]
        if is_strict or recorded.has_start:
            self.strict.compare(recorded, call.stored_fingerprint, has_named_function)
        old = recorded.newest_fingerprint
        if not old or old == call.stored_fingerprint:
            return
        has_other_function = has_other_target(old, call.stored_fingerprint)
        is_guarded = recorded.is_strict or (is_strict and recorded.has_result)
        for patch, is_direct, is_placed in self.patches.unasked_before(recorded.name, recorded.first):
            if has_other_function and (is_guarded or (is_direct and is_placed and has_named_function())):
                reason = (
                    f"would replay `{self._shown(recorded)}` with another function, and no longer asks for the patch `{patch}`"
                )
                self._replaced_after_patch.append(_ChangedAfterPatch(patch, self._change_of_function(reason, recorded)))
            elif has_other_function or is_direct:
                self._edited_after_patch[patch, self._shown(recorded)] = None

    def has_start(self, call: Call) -> bool:
        recorded = self._recorded.get((call.kind, call.name))
        return recorded is not None and recorded.has_start

    def called_strict(self, call: Call) -> None:
        self.strict.called_strict(call.name, self._recorded.get((call.kind, call.name)))

    def earlier_use(self, call: Call) -> EarlierUse | None:
        return self.strict.earlier_use(call.name, call.stored_fingerprint, self._recorded.get((call.kind, call.name)))

    def is_interrupted(self, call: Call) -> bool:
        """Returns whether a strict step has begun a try whose end is not recorded."""
        recorded = self._recorded.get((call.kind, call.name))
        return recorded is not None and recorded.open_start is Start.OF_WORKER

    def was_interrupted_at(self, mark: int, was_reached_before: bool) -> bool:
        """Returns whether a delivery of code with other step names may have ended in a step that begins at `mark`."""
        # After a call with a marker, the mark is earlier than the entry from which the handler has continued.
        reached = max((old.newest for old in self._recorded.values() if old.last == mark), default=mark)
        results = Counter(unnumbered(old.name) for old in self._recorded.values() if old.has_result)
        return self.renames.was_other_code_interrupted(reached, self.frontier.loaded, was_reached_before, results)

    def place_of_patch(self, mark: int) -> str:
        """Returns the fingerprint for a false answer of `patched` at `mark`."""
        return place_before(next((old.name for old in self._unused_after(mark) if old.kind == "step"), None))

    def patch_doubts(self) -> list[str]:
        """Returns how steps after an unasked patch have changed, where that is too weak for a hold."""
        return [
            f"replays `{step}` with other code or arguments, and no longer asks for the patch `{patch}`"
            for patch, step in self._edited_after_patch
            if self.patches.is_unasked(patch)
        ]

    def submit(self, mark: int) -> None:
        """Notes a `submit_with_ack`. It has no entry before the ack, so it is judged when the handler returns."""
        self._submit_marks.add(mark)
        self.strict.passes_data()

    def maybe_replaced_by_submit(self) -> Recorded | None:
        return self.maybe_replaced_by(Call("submit", WITH_ACK, self.mark)) if self._submit_marks else None

    def submit_hold(self) -> str | None:
        """Returns why the tasks of `submit_with_ack` could repeat a recorded call that the replay has passed by, or None."""
        if not (self._submit_marks and self._unused):
            return None
        call = Call("submit", WITH_ACK, self.mark)
        # A wait that is still open has not moved the mark, but the deploy check must see what lies before it.
        reached = max((old.last for key, old in self._recorded.items() if key in self._asked), default=START)
        is_in_place = START in self._submit_marks
        for old in sorted(self._recorded.values(), key=lambda old: old.last):
            if (old.kind, old.name) in self._asked:
                is_in_place = is_in_place if old.is_inserted else old.last in self._submit_marks
            elif old.last <= reached and self.is_unused(old.kind, old.name) and not self._is_accepted(call, old):
                is_replaced = is_in_place and old.kind in _REPLACEABLE[call.kind] and not self._may_be_skipped(old)
                if is_replaced or self._must_be_reached(old):
                    return self._reason(call, old)
        return None

    def shorten(self, call: Call) -> None:
        """Notes that a fan-out has fewer items than were recorded, so that the remaining ones may get the wrong results."""
        self._shortened.append(self._recorded[call.kind, call.name])

    def release(self, kind: str, name: str) -> None:
        """Forgets a call that has recorded nothing, because another one takes its name."""
        if (call := self._asked.get((kind, name))) and call.is_new:
            self._match_call(call)

    def returned(self, call: Call) -> None:
        """Moves the replay's log index when the handler gets a call's value or failure.

        After a call that was inserted into the recorded history, the index is where it was when the call began.
        """
        recorded = self._recorded.get((call.kind, call.name))
        self.mark = call.mark if recorded is None or call.is_repeat or recorded.is_inserted else recorded.last
        self.highest_mark = max(self.highest_mark, self.mark)

    def abandon(self, call: Call, entries: int) -> None:
        """Notes that an unrecorded call has lost a `ctx.race`, whose winner ended after `entries` step log entries.

        If a deploy has only renamed the call, it may have won the original race under its old name.
        """
        if call.is_new and (skipped := self._skipped_by(call)) and skipped.first < entries:
            self._abandoned[call] = entries

    def is_clear(self, call: Call) -> bool:
        """Returns whether a durable call is consistent with the step log, without waiting for concurrent branches to replay."""
        if self.has_unfit_state:
            return False
        return self._skipped_by(call) is None and self.later_hold() is None and self._own_hold(call) is None

    def reason_for(self, call: Call) -> str | None:
        """Returns why a durable call diverges from the step log, or None. Assumes that concurrent branches replay no further."""
        skipped = self._skipped_by(call)
        if skipped and not self._is_accepted(call, skipped):
            return self._reason(call, skipped)
        if skipped and call.kind == "wait" and (reason := self._signal_confusion(call)):
            return reason
        if self.has_unfit_state and not skipped and _UNFIT_STATE not in self._accepted:
            return _UNFIT_STATE
        return self.later_hold() or self._own_hold(call)

    def judge(self, call: Call) -> str | None:
        """Returns how a durable call diverges from the step log, once concurrent branches have replayed as far as they can.

        If an operator has accepted the code change, the call is marked as inserted into the recorded history.
        """
        reason = self.reason_for(call)
        if reason is None and self._skipped_by(call):
            self._insert(call)
        return reason

    def later_hold(self) -> str | None:
        """Returns a divergence from the step log that would put the task on hold at any further call, or None."""
        for call, entries in self._abandoned.items():
            skipped = self._skipped_by(call)
            if skipped and skipped.first < entries and not self._is_accepted(call, skipped):
                return self._reason(call, skipped)
        for recorded in self._shortened:
            reason = f"would confuse the children of `{self._shown(recorded)}`, which was recorded with more items"
            if recorded.first >= self._accepted.get(reason, 0):
                return reason
        confused = list(self._reordered)
        for arguments in self._confused:
            confused += self._unmatched_entries[arguments]
        for recorded in confused:
            reason = f"would confuse the calls of `{self._shown(recorded)}`, whose arguments were recorded in another order"
            if recorded.first >= self._accepted.get(reason, 0):
                return reason
        for name, reason in self.objections():
            if self._recorded["step", name].first >= self._accepted.get(reason, 0):
                return reason
        may_have_changed = self._exchanges.are_possible or self._replaced_after_patch or self.tool_changes
        if may_have_changed or self.strict.found or self.questions.changes:
            return self._acceptances.hold(self._changes())
        return None

    def _changes(self, includes_pending: bool = False) -> Iterator[Change]:
        for recorded in self._exchanges.confused() if self._exchanges.are_possible else ():
            reason = f"would confuse the calls of `{self._shown(recorded)}`, whose functions were recorded in another order"
            yield self._change_of_function(reason, recorded)
        for patch, change in self._replaced_after_patch:
            if self.patches.is_unasked(patch):
                yield change
        yield from self.strict.found
        yield from self.questions.changes
        if self.tool_changes:
            yield from self.tool_changes(includes_pending)

    def _change_of_function(self, reason: str, step: Recorded) -> Change:
        call = self._asked[step.kind, step.name]
        return change_of(reason, step.first, step.name, signature_of(call.stored_fingerprint).target)

    def _own_hold(self, call: Call) -> str | None:
        if call.kind == "return":
            return self.submit_hold() or self._successor_hold(call)
        return self._rename_of(call)

    def _successor_hold(self, end: Call) -> str | None:
        """Returns why a successor, which begins with an empty log, could repeat a call that the replay has skipped."""
        if not self.has_successor:
            return None
        call = Call("continue", _CONTINUE_WITH, self.mark)
        for old in self._unused.values():
            if self._must_be_reached(old) and not (self._is_accepted(call, old) or self._is_accepted(end, old)):
                return self._reason(call, old)
        return None

    def rename_to(self, name: str, follows_interruption: bool = False) -> str | None:
        """Returns the reason to put the task on hold if a step was renamed, and an interrupted attempt may have run it."""
        rename = self._first_unaccepted(self.renames.to(name, self._has_step, follows_interruption))
        return rename.reason if rename else None

    def unproven_rename(self, call: Call) -> Rename | None:
        if self.renames.are_possible and call.is_new and has_written_name(call):
            return self._first_unaccepted(self.renames.unproven(unnumbered(call.name), self._has_step))
        return None

    def _first_unaccepted(self, renames: Iterator[Rename]) -> Rename | None:
        return next((rename for rename in renames if rename.listed_at >= self._accepted.get(rename.reason, 0)), None)

    def _has_step(self, name: str) -> bool:
        return ("step", name) in self._recorded

    def _rename_of(self, call: Call) -> str | None:
        if self.renames.are_possible and call.is_new and has_written_name(call):
            return self.rename_to(unnumbered(call.name), call.follows_interruption and not self._skipped_by(call))
        return None

    def is_unused(self, kind: str, name: str) -> bool:
        return (kind, name) in self._unused

    def next_unused(self, mark: int) -> Recorded | None:
        return next(self._unused_after(mark), None) if self._unused else None

    def unused_between(self, start: int, end: int) -> Recorded | None:
        """Returns the first recorded call that begins in this range of step log indexes and has not been replayed.

        It skips calls with a placeholder entry (`again`), because they return later than its index suggests.
        """
        first = next(
            (recorded for recorded in self._unused.values() if recorded.first >= start and not recorded.has_marker), None
        )
        return first if first and first.first < end else None

    def maybe_replaced_by(self, call: Call) -> Recorded | None:
        """Returns a recorded call that has not been replayed, and whose side effect this new call could repeat."""
        if not self._unused or not call.is_new or call.is_inserted:
            return None
        of_kinds = (old for kind in _REPLACEABLE[call.kind] for old in self._unused.values() if old.kind == kind)
        return next(of_kinds, None)

    def lasting_obstacle(self) -> Recorded | None:
        """Returns a recorded call that has not been replayed, and that would conflict with any new call of the same kind.

        Such a call must be reached, was recorded after a failure, or has no fingerprint of its arguments.
        """
        effects = (old for old in self._unused.values() if old.kind in KINDS_WITH_EFFECTS and not old.ends_with_marker)
        return next(
            (old for old in effects if not old.all_stored or self._follows_failure(old) or self._must_be_reached(old)), None
        )

    def has_entries(self, call: Call) -> bool:
        return (call.kind, call.name) in self._recorded

    def unreached(self) -> list[tuple[str, str]]:
        """Returns the kind and the name of each recorded call that has not been replayed."""
        return list(self._unused)

    @property
    def calls(self) -> int:
        """The number of calls that this run has begun."""
        return len(self._asked)

    def has_recorded_after(self, calls: int) -> bool:
        """Returns whether the step log has an entry for any durable call that this run made after its first `calls` calls."""
        return any(key in self._recorded for key in list(self._asked)[calls:])

    def _recorded_hash(self, kind: str, name: str, fingerprint: str) -> str:
        """Returns the recorded argument hash that matches a call, even if a deploy has added or removed an argument."""
        unmatched = (
            self._by_name.get((kind, unnumbered(name))) if self._by_name and hash_in(fingerprint) and kind == "step" else None
        )
        if not unmatched or hash_in(fingerprint) in unmatched:
            return hash_in(fingerprint)
        own = self._recorded.get((kind, name))
        candidates = [own.stored_fingerprint if own else "", *islice(unmatched.values(), _COMPARED_MAX)]
        return hash_in(next((known for known in candidates if is_alike(known, fingerprint)), fingerprint))

    def _skipped_by(self, call: Call) -> Recorded | None:
        if not call.is_new:
            # This call is already partly recorded. Continuing it would move the replay past any calls recorded since its last
            # entry.
            begun = self._recorded[call.kind, call.name]
            return None if begun.has_marker else self.next_unused(begun.last)
        if not (self._unused or self._doubtful) or (call.is_part_of_question and call.is_inserted):
            return None
        accepted = None
        for skipped in self._obstacles_to(call):
            if not self._is_accepted(call, skipped):
                return skipped
            accepted = skipped
        return accepted

    def _signal_confusion(self, call: Call) -> str | None:
        """Returns the reason to keep the task on hold if a new `ctx.wait`, which an operator has accepted, could lose a signal.

        The wait would consume a new signal, but the calls after it would replay the results that they recorded for an old one.
        """
        for name, signal in self.taken_signals.items():
            old = self._recorded["wait", name]
            if old.last <= call.mark or ("wait", name) in self._asked or unnumbered(name) == unnumbered(call.name):
                continue
            reason = (
                f"would take a new signal in `{self._shown(call)}`, and may lose it to the results recorded after "
                f"`{self._shown(old)}`; roll back, or use `patched`"
            )
            # A new wait for the same signal as the recorded one is never a harmless addition, so an operator cannot accept it.
            if f"|{signal}|" in f"|{unnumbered(call.name)}|":
                return f"{reason} (accepting has no effect)"
            if old.first >= self._accepted.get(reason, 0):
                return reason
        return None

    def _obstacles_to(self, call: Call) -> Iterator[Recorded]:
        """Yields each recorded call that conflicts with this new one, and stops the task until an operator accepts the change."""
        # A recorded call that was presumed replaced in an accepted code change may instead have been renamed to this call.
        same_arguments = [old for old in self._doubtful.get(call.fingerprint, ()) if old.last > call.mark]
        for old in (*self._doubtful.get(call.stored_fingerprint, ()), *same_arguments):
            if (old.kind, old.name) not in self._asked:
                yield old
        if ahead := self.next_unused(call.mark):
            yield ahead
        if call.kind in _KINDS_THAT_ACT:
            signature = signature_of(call.stored_fingerprint)
            yield from (
                old
                for old in self._passed_by(call)
                if self._follows_failure(old) or self._must_be_reached(old) or self._may_be_same(call, signature, old)
            )

    def _must_be_reached(self, old: Recorded) -> bool:
        """Returns whether skipping a recorded call holds any new effect, even one that the log shows to be another call."""
        if old.is_strict:
            return True
        return old.kind in KINDS_WITH_EFFECTS and not self._may_be_skipped(old) and self.patches.has_unasked_false

    def _may_be_skipped(self, old: Recorded) -> bool:
        """Returns whether unchanged code may leave a recorded call unused."""
        return old.ends_with_marker or old.stored_fingerprint in self._known_runs

    def _follows_failure(self, old: Recorded) -> bool:
        """Returns whether a recorded call may be a side effect with which the handler has reacted to an earlier failure."""
        return old.last > self._first_failure and old.kind in KINDS_WITH_EFFECTS and not self._may_be_skipped(old)

    def _may_be_same(self, call: Call, signature: Signature, old: Recorded) -> bool:
        if old.stored_fingerprint in self._known_runs:
            return False
        if old.kind != call.kind:
            return _has_changed_kind(call, old) and (not old.ends_with_marker or call.fingerprint in old.fingerprints)
        # If the recorded call has no result (`again`), treat the new call as its rename only if their arguments are equal. After
        # an operator's retry, even unchanged code may reach the recorded call much later, or never.
        if old.ends_with_marker:
            return call.stored_fingerprint in old.all_stored
        return not all(map(signature.differs_from, old.signatures))

    def _passed_by(self, call: Call) -> list[Recorded]:
        passed = (old for old in self._unused.values() if old.last <= call.mark)
        return [old for old in passed if old.kind == call.kind or self._follows_failure(old) or self._crosses_kinds(call, old)]

    def _crosses_kinds(self, call: Call, old: Recorded) -> bool:
        """Returns whether a skipped call can hold a new call of another kind."""
        return call.kind in _KINDS_THAT_ACT and (_has_changed_kind(call, old) or self._must_be_reached(old))

    def _unused_after(self, mark: int) -> Iterator[Recorded]:
        return (recorded for recorded in self._unused.values() if recorded.last > mark)

    def _insert(self, call: Call) -> None:
        """Marks a new call that an operator has accepted as inserted, and stops expecting the recorded calls it may replace.

        Otherwise every later call would count as a divergence for skipping them.
        """
        call.is_inserted = True
        if not self._accepted:
            return
        own = {call.stored_fingerprint, call.fingerprint}
        for fingerprint in own & self._doubtful.keys():
            self._doubtful[fingerprint] = [old for old in self._doubtful[fingerprint] if not self._is_accepted(call, old)]
        for old in self._passed_by(call):
            if self._is_accepted(call, old):
                self._give_up(call, old, old.all_stored - own)
        ahead = (old for old in self._unused_after(call.mark) if old.kind == call.kind or old.kind not in KINDS_WITH_EFFECTS)
        if replaced := next((old for old in ahead if self._is_accepted(call, old)), None):
            self._give_up(call, replaced, (replaced.all_stored | replaced.fingerprints) - own)

    def _give_up(self, call: Call, old: Recorded, doubts: set[str]) -> None:
        # If the accepted code still had a strict step, the call has not replaced it. A later deploy must not skip it either.
        inserted = self._recorded.get((call.kind, call.name))
        if old.is_strict and inserted and self.renames.has_kept(unnumbered(old.name), old.first, inserted.first):
            return
        del self._unused[old.kind, old.name]
        if is_of_agent(old.stored_fingerprint):
            self._known_runs.add(old.stored_fingerprint)
        for fingerprint in doubts:
            self._doubtful.setdefault(fingerprint, []).append(old)

    def _is_accepted(self, call: Call, skipped: Recorded) -> bool:
        return skipped.first < self._accepted.get(self._reason(call, skipped), 0)

    def _reason(self, call: Call, skipped: Recorded) -> str:
        verb = "withdraw" if call.kind == "withdraw" else "run"
        action = f"{verb} `{self._shown(call)}`" if call.name else call.kind
        differs_in_kind = call.kind != skipped.kind and unnumbered(call.name) == unnumbered(skipped.name)
        kind = f"{skipped.kind} " if differs_in_kind else shown_kind(skipped.kind)
        return f"would {action}, but has not reached its recorded {kind}`{self._shown(skipped)}`"

    def _shown(self, call: Call | Recorded) -> str:
        return self.labels.of(call.name)

    def _match_entry(self, recorded: Recorded, fingerprint: str) -> None:
        if fingerprint and (entries := self._unmatched_entries.get(arguments := _arguments_of(recorded, fingerprint))):
            entries.discard(recorded)
            if not entries:
                del self._unmatched_entries[arguments]
                del self._by_name[arguments.kind, arguments.name][fingerprint]
                self._confused.pop(arguments, None)

    def _match_call(self, call: Call) -> None:
        if self._confused and (arguments := _arguments_of(call, call.fingerprint)) in self._confused:
            self._unmatched_calls[arguments] -= 1
            if not self._unmatched_calls[arguments]:
                del self._confused[arguments]
