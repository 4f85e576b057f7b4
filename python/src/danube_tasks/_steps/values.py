"""Encodes the value of a step, and warns if its handler will get something else.

The step has had its effect by then, so a value that changes is not refused.
"""

import itertools
from contextlib import suppress
from typing import Any, TypeVar, get_origin

from .._values.changes import first_change, parts_of, warn_of_change
from .._values.class_labels import WrittenClasses, records_in
from .._values.codec import FINAL_JSON, JSON, decode_final, decode_logged
from .._values.intact import check_classes
from .._values.recorded_sets import sorts_sets
from .._values.records import has_own_constructor, has_set_field, may_arrive_changed
from .._values.sorted_sets import SortedFrozenSet, SortedSet
from .entries import Encoded, encode_value

# How many nested values of a step's result are searched for a type that JSON would not preserve.
_PARTS_MAX = 64
_SCALARS = (str, int, float, bool, type(None))
_SORTED_WHEN_READ = (set, frozenset, SortedSet, SortedFrozenSet)


class Trial:
    """Keeps the outcome of decoding a step's value on trial. The handler gets it, so that no constructor runs once more."""

    encoded: Encoded | None = None
    value: Any = None
    error: Exception | None = None

    def is_of(self, entry: Any) -> bool:
        return self.encoded is not None and self.encoded == (entry.value, entry.content_type)

    def result(self) -> Any:
        if self.error is not None:
            raise self.error
        return self.value


def encode_result(name: str, value: Any, kind: Any, is_workflow: bool, trial: Trial) -> Encoded:
    """Raises `InvalidPayload` if the value cannot be encoded, or a workflow would decode it as another member of a union."""
    if type(value) in _SCALARS:
        return encode_value(value)
    if is_workflow and kind is not Any:
        check_classes(value, kind)
    token = sorts_sets.set(is_workflow)
    try:
        with WrittenClasses() as classes:
            encoded = encode_value(value)
    finally:
        sorts_sets.reset(token)
    if encoded.content_type != JSON:
        return encoded
    change = None
    if kind is Any:
        if lost := _lost_type(value) or min((each.__name__ for each in classes), default=None):
            change = _plain_instead_of(
                lost, "pass a function with a return annotation, and then its arguments: ctx.step(name, f, x)"
            )
    elif classes:
        # A value that cannot be compared is still recorded.
        with suppress(Exception):
            if _is_generic(kind) or any(map(may_arrive_changed, classes)):
                change = _decode_on_trial(value, kind, encoded, classes, trial)
                encoded = trial.encoded or encoded
                if trial.error is None:
                    change = change or _change_in(value, trial.value, kind)
            change = change or _unstable_set(value, classes, is_workflow)
    if change:
        warn_of_change(f'step "{name}" returns', change)
    return encoded


def _decode_on_trial(value: Any, kind: Any, encoded: Encoded, classes: set[type], trial: Trial) -> str | None:
    """Fills in `trial`, with the content type that the value needs. Returns a warning if its fields cannot be restored."""
    change = None
    restored: set[type] = set()
    try:
        if any(map(has_own_constructor, classes)):
            arrived = decode_final(encoded.payload, kind, restored)
        else:
            arrived = decode_logged(*encoded, kind)
        if restored:
            if lost := _lost_record(value, arrived):
                change = f"a {lost} in a field that does not declare it, so constructors change the value again; declare it"
            if lost or _has_stand_in(value, arrived, classes, restored):
                arrived = decode_logged(*encoded, kind)
            else:
                encoded = encoded._replace(content_type=FINAL_JSON)
        trial.encoded, trial.value, trial.error = encoded, arrived, None
    except Exception as error:
        # The error is raised when the handler gets the value. One that restoring may have caused is not kept.
        trial.encoded, trial.value, trial.error = None if restored else encoded, None, error
    return change


def _has_stand_in(sent: Any, arrived: Any, classes: set[type], restored: set[type]) -> bool:
    """Returns whether a dict stands for a restored dataclass. It has not been through its constructor yet."""
    if not any(issubclass(each, tuple(restored)) for each in classes):
        return True
    instances = dict(records_in(sent))
    return any(kind in restored and path not in instances for path, kind in records_in(arrived))


def _change_in(sent: Any, arrived: Any, kind: Any) -> str | None:
    if _is_generic(kind) and (lost := _type_behind_variable(sent, arrived)):
        return _plain_instead_of(lost, "annotate its function without a type variable")
    return first_change(sent, arrived)


def _plain_instead_of(lost: str, advice: str) -> str:
    return f"a {lost}, but the handler gets plain JSON data; {advice}"


def _is_generic(kind: Any) -> bool:
    return isinstance(kind, TypeVar) or bool(get_origin(kind) and getattr(kind, "__parameters__", ()))


def _lost_record(sent: Any, arrived: Any) -> str | None:
    kept = dict(records_in(arrived))
    return next((kind.__name__ for path, kind in records_in(sent) if path not in kept), None)


def _type_behind_variable(sent: Any, arrived: Any) -> str | None:
    return _lost_record(sent, arrived) or (_lost_type(sent) if _lost_type(arrived) is None else None)


def _lost_type(value: Any) -> str | None:
    """Returns the name of a type in `value` that JSON would not preserve. Of a list, it checks only the first non-None item."""
    parts = [value]
    for part in itertools.islice(parts, _PARTS_MAX):
        if type(part) is dict:
            for key in itertools.islice(part, _PARTS_MAX):
                if type(key) is not str:
                    return f"dict with {type(key).__name__} keys"
            parts += itertools.islice(part.values(), _PARTS_MAX)
        elif type(part) is list:
            parts.append(next((item for item in part if item is not None), None))
        elif type(part) not in _SCALARS:
            return type(part).__name__
    return None


def _unstable_set(value: Any, classes: set[type], is_workflow: bool) -> str | None:
    """Returns a warning if the handler may iterate a set of the value in another order in another process."""
    if not (any(map(has_set_field, classes)) or any(issubclass(each, set | frozenset) for each in classes)):
        return None
    for members in (part for part in parts_of(value) if isinstance(part, set | frozenset)):
        is_sorted = is_workflow and type(members) in _SORTED_WHEN_READ
        # The hash of a number, and so the order of a set of numbers, is the same in every process.
        if not is_sorted and any(type(member) not in (int, float, bool) for member in members):
            return f"a {type(members).__name__}, whose order differs between processes; iterate over `sorted(...)` of it"
    return None
