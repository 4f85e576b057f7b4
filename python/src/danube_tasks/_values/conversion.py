"""Converts application values to JSON, and decoded data back to annotated types. It never imports Pydantic."""

import base64
import dataclasses
import json
from collections import Counter, OrderedDict, abc, defaultdict, deque
from contextvars import ContextVar
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache, partial
from importlib import import_module
from pathlib import PurePath
from types import NoneType
from typing import Any, Literal, get_args, get_origin
from uuid import UUID

from .._errors import InvalidPayload
from .._task_id import TaskId, TypedId, annotated
from .annotations import signature_of
from .class_labels import sent_classes, written_classes
from .floats import with_non_finite
from .hints import choices_of, entry_types, field_types, is_record, is_typed_dict, item_types, required_keys, unwrap
from .json import check_keys, distinct, writer
from .recorded_sets import in_recorded_order, sort_dumped_sets, sorts_sets
from .records import has_own_constructor, has_set_field
from .snapshots import Snapshot
from .unions import by_fit, class_of, is_record_class, reads_step_log, warn_if_ambiguous

# What Pydantic writes in place of a secret.
_MASK = "**********"
_SCALARS = (str, int, float, bool, NoneType)
_COLLECTIONS: dict[Any, Any] = {
    **{kind: kind for kind in (list, tuple, set, frozenset, deque)},
    **dict.fromkeys((abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable), list),
    **dict.fromkeys((abc.Set, abc.MutableSet), set),
}
# The types of a `defaultdict`'s values that can be its factory.
_FACTORIES = (int, float, bool, str, bytes, Decimal, timedelta, list, set, frozenset, deque, dict, Counter, OrderedDict)

# While this is set, a decoded dataclass keeps the values of its fields, even if its constructor changes them. It collects the
# classes for which that has made a difference.
restored_classes: ContextVar[set[type] | None] = ContextVar("restored_classes", default=None)


def simplify(value: Any) -> Any:
    """Returns the JSON form of a value that `json` does not know. Nested values are left as they are."""
    if isinstance(value, type):
        raise TypeError(f"the class {value.__name__} cannot be sent; pass an instance")
    if (written := written_classes.get()) is not None:
        written.add(type(value))
    if hasattr(value, "model_dump"):
        return _dump(value, value.model_dump, **({} if _reads_names(value.__class__) else {"by_alias": True}))
    if hasattr(value, "__pydantic_serializer__"):
        return _dump(value, partial(value.__pydantic_serializer__.to_python, value), by_alias=True)
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, UUID | Decimal | PurePath):
        return str(value)
    if isinstance(value, timedelta):
        return value.total_seconds()
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, bytes | bytearray):
        return base64.b64encode(value).decode()
    if type(value) in (set, frozenset) and sorts_sets.get():
        return in_recorded_order(value)
    if isinstance(value, abc.Set | deque):
        return list(value)
    if isinstance(value, abc.Mapping):
        return dict(value)
    raise TypeError(f"a {type(value).__name__} cannot be sent; use JSON values, bytes, a dataclass or a Pydantic model")


def _dump(model: Any, dump: abc.Callable[..., Any], **options: bool) -> Any:
    """Calls a Pydantic serializer, and refuses a value that would not arrive intact."""
    try:
        dumped = dump(mode="json", round_trip=True, **options)
    except UnicodeDecodeError:
        raise TypeError('a model has bytes that are not UTF-8; set its ser_json_bytes and val_json_bytes to "base64"') from None
    leaves = list(_leaves(dumped))
    if _MASK in leaves and any(hasattr(leaf, "get_secret_value") for leaf in _leaves(dump())):
        raise TypeError("a model's secret would arrive as asterisks; exclude the field, or reveal it with a `field_serializer`")
    if None in leaves:
        dumped = with_non_finite(dumped, model, {"mode": "json", "round_trip": True, **options})
    if sorts_sets.get() and has_set_field(model.__class__):
        sort_dumped_sets(model, dumped)
    return dumped


def _leaves(value: Any) -> abc.Iterator[Any]:
    if isinstance(value, (dict, list, tuple, set, frozenset, deque)):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _leaves(item)
    else:
        yield value


def plain(value: Any, keep: tuple[type, ...] = (), to_dict: abc.Callable[[Any], Any] = dict) -> Any:
    """Returns a copy made of dicts, lists, JSON scalars and the types in `keep`. `to_dict` gets each dict's entries."""
    if isinstance(value, _SCALARS + keep) and not isinstance(value, Enum):
        return value
    if isinstance(value, dict):
        keys = [key if isinstance(key, tuple) else plain(key) for key in value]
        return to_dict([(key, plain(item, keep, to_dict)) for key, item in zip(keys, value.values(), strict=True)])
    if isinstance(value, list | tuple):
        return [plain(item, keep, to_dict) for item in value]
    if keep and dataclasses.is_dataclass(value) and hasattr(value, "__pydantic_serializer__"):
        return plain(value.__pydantic_serializer__.to_python(value), keep)
    return plain(value.model_dump() if keep and hasattr(value, "model_dump") else simplify(value), keep, to_dict)


_write = writer(simplify)


def to_json(value: Any, merges_keys: bool = False) -> bytes:
    """Encodes a value as JSON.

    If two dict keys become the same text, it raises `TypeError`, or with `merges_keys` keeps the later.
    """
    try:
        try:
            text = _write(value)
        except TypeError:
            # `json` does not apply `default` to keys, such as UUIDs.
            text = _write(plain(value, to_dict=dict if merges_keys else distinct))
        if not merges_keys:
            check_keys(text)
    except RecursionError:
        raise ValueError("the value contains itself, or is nested too deeply") from None
    return text.encode()


@lru_cache(maxsize=1_024)
def _reads_names(model: Any) -> bool:
    """Returns whether a model can be validated by field name despite its aliases, as of Pydantic 2.11."""
    return "by_name" in signature_of(model.model_validate).parameters


def convert(value: Any, kind: Any, path: str = "data") -> Any:
    """Returns decoded data as the type `kind`. Raises `InvalidPayload` with the path of a part that does not fit."""
    if kind is Any or type(value) is kind:
        return value
    try:
        return _convert(value, kind, path)
    except (ValueError, TypeError, ArithmeticError) as error:
        raise InvalidPayload(f"{path} is not a valid {getattr(kind, '__name__', kind)}: {error}") from None


def _convert(value: Any, kind: Any, path: str) -> Any:
    if (underlying := unwrap(kind)) is not kind:
        return convert(value, underlying, path)
    origin = get_origin(kind) or kind
    if origin is TaskId or origin is TypedId:
        return annotated(convert(value, str, path), get_args(kind))
    if choices := choices_of(kind):
        return _union(value, choices, path)
    if origin is Literal:
        if not (equal := _written_as(value, get_args(kind))):
            raise ValueError(f"expected one of {get_args(kind)}")
        return equal[0]
    if hasattr(kind, "model_validate"):
        return _model(value, kind.model_validate, kind.model_validate_json, **({"by_name": True} if _reads_names(kind) else {}))
    if validator := getattr(kind, "__pydantic_validator__", None):
        return _model(value, validator.validate_python, validator.validate_json)
    if issubclass(origin, Enum):
        return _member(value, origin)
    if isinstance(value, dict):
        if is_record(origin):
            return _record(value, kind, path)
        if issubclass(origin, abc.Mapping):
            return _mapping(value, kind, path)
    if isinstance(value, list) and (origin in _COLLECTIONS or issubclass(origin, list | tuple | set | frozenset | deque)):
        return _collection(value, kind, path)
    try:
        return _scalar(value, origin)
    except TypeError:
        if not hasattr(origin, "__get_pydantic_core_schema__"):
            raise
    adapter = _adapter(kind)
    return _model(value, adapter.validate_python, adapter.validate_json)


@lru_cache(maxsize=1_024)
def _adapter(kind: Any) -> Any:
    """Returns the validator of a Pydantic type that is no model, such as `HttpUrl`."""
    return import_module("pydantic").TypeAdapter(kind)


def _written_as(value: Any, constants: abc.Iterable[Any]) -> list[Any]:
    """Returns the constants whose JSON equals `value`. Those of its own type come first, because 1 equals True."""
    equal = [constant for constant in constants if plain(constant) == value]
    return sorted(equal, key=lambda constant: type(plain(constant)) is not type(value))


def _member(value: Any, kind: Any) -> Any:
    try:
        return kind(value)
    except ValueError:
        # The enum's values may be of types that JSON lacks, such as tuples or dates, so their JSON forms are compared.
        if not (equal := _written_as(value, kind)):
            raise
        return equal[0]


def _model(value: Any, from_python: abc.Callable[..., Any], from_json: abc.Callable[..., Any], **options: bool) -> Any:
    try:
        # A strict model accepts text for a datetime only in JSON mode.
        text = json.dumps(value)
    except TypeError:
        return from_python(value, **options)
    try:
        return from_json(text, **options)
    except ValueError as error:
        # Pydantic's JSON parser refuses lone surrogates and deep nesting, so validate the Python value in those cases.
        if "type=json_invalid" not in str(error):
            raise
        return from_python(value, **options)


def _union(value: Any, choices: tuple[Any, ...], path: str) -> Any:
    if type(value) in choices:
        return value
    members = [choice for choice in choices if choice is not NoneType]
    if len(members) == 1:
        return convert(value, members[0], path)
    errors, inexact = [], []
    sent_class = (sent_classes.get() or {}).get(id(value))
    for choice in by_fit(value, members, sent_class) if isinstance(value, dict) else members:
        try:
            converted = convert(value, choice, path)
        except InvalidPayload as error:
            errors.append(str(error))
            continue
        if isinstance(value, dict) and type(converted).__name__ != sent_class:
            _warn_of_lookalikes(choice, members)
        if _is_exact(converted, value):
            return converted
        inexact.append(converted)
    if not inexact:
        raise InvalidPayload("; ".join(errors))
    # Fall back to the first union member that accepts the value, although none encodes it back to the same JSON. That happens
    # with JSON from clients in other languages.
    return inexact[0]


def _is_exact(converted: Any, value: Any) -> bool:
    """Returns whether a converted scalar would be encoded as `value` again.

    A `datetime` also reads the text of a `date`, and a `float` an integer, but they would have been written differently.
    """
    if not isinstance(converted, date | time | timedelta | UUID | Decimal | int | float):
        return True
    if isinstance(converted, timedelta | int | float) and reads_step_log.get():
        return True
    written = plain(converted)
    if isinstance(written, float):
        return isinstance(value, float)
    return not isinstance(value, float) and bool(written == value)


def _warn_of_lookalikes(choice: Any, members: list[Any]) -> None:
    if is_record_class(chosen := class_of(choice)):
        for other in map(class_of, members[members.index(choice) + 1 :]):
            if other is not chosen and is_record_class(other):
                warn_if_ambiguous(chosen, other)


def _record(value: dict[str, Any], hint: Any, path: str) -> Any:
    """Builds a dataclass or `TypedDict`. Unknown fields are ignored, so that producers can be upgraded first."""
    kind = get_origin(hint) or hint
    fields = {}
    for name, field_type in field_types(hint).items():
        if name in value:
            fields[name] = convert(value[name], field_type, f"{path}.{name}")
    if is_typed_dict(kind):
        if missing := required_keys(kind) - fields.keys():
            raise ValueError(f"missing {', '.join(sorted(missing))}")
        return fields
    later = {field.name: fields.pop(field.name) for field in dataclasses.fields(kind) if not field.init and field.name in fields}
    restored = restored_classes.get()
    record = _with_fields(kind, fields, restored) if restored is not None and has_own_constructor(kind) else kind(**fields)
    for name, item in later.items():
        object.__setattr__(record, name, item)
    return record


def _with_fields(kind: Any, fields: dict[str, Any], restored: set[type]) -> Any:
    """Builds a dataclass, and undoes the changes that its constructor makes to the data of `fields`. Conversions stay."""
    originals = {name: Snapshot(item) for name, item in fields.items()}
    record = kind(**fields)
    for name in (field.name for field in dataclasses.fields(kind)):
        if (original := originals.get(name)) and original.is_changed_in(Snapshot(getattr(record, name, original.value))):
            original.restore()
            object.__setattr__(record, name, original.value)
            restored.add(kind)
    return record


def _mapping(value: dict[str, Any], kind: Any, path: str) -> Any:
    origin = get_origin(kind) or kind
    keys, items = entry_types(kind)
    entries = {_key(key, keys, path): convert(item, items, f"{path}[{key!r}]") for key, item in value.items()}
    if origin is defaultdict:
        return defaultdict(_factory(items), entries)
    if issubclass(origin, defaultdict):
        mapping = origin()
        mapping.update(entries)
        return mapping
    return entries if origin in (dict, abc.Mapping, abc.MutableMapping) else origin(entries)


def _factory(kind: Any) -> Any:
    """Returns the factory of a `defaultdict` with values of this type, or None. The sender's factory is not transmitted."""
    kind = unwrap(kind)
    origin = get_origin(kind) or kind
    if origin is defaultdict:
        return partial(defaultdict, _factory(entry_types(kind)[1]))
    return origin if origin in _FACTORIES else None


def _key(key: str, kind: Any, path: str) -> Any:
    try:
        return convert(key, kind, f"a key of {path}")
    except InvalidPayload:
        # JSON turns numeric keys into text.
        return convert(json.loads(key), kind, f"a key of {path}")


def _collection(value: list[Any], kind: Any, path: str) -> Any:
    origin = get_origin(kind) or kind
    kinds = item_types(kind, len(value))
    if len(kinds) != len(value):
        raise ValueError(f"expected {len(kinds)} items, got {len(value)}")
    items = [convert(item, kinds[index], f"{path}[{index}]") for index, item in enumerate(value)]
    return origin(*items) if hasattr(origin, "_fields") else _COLLECTIONS.get(origin, origin)(items)


def _scalar(value: Any, kind: Any) -> Any:
    if isinstance(value, str):
        if issubclass(kind, date | time):
            return kind.fromisoformat(value)
        if issubclass(kind, UUID | Decimal | PurePath | str):
            return kind(value)
        if issubclass(kind, bytes | bytearray):
            return kind(base64.b64decode(value, validate=True))
    elif isinstance(value, bytes) and issubclass(kind, bytes | bytearray | memoryview):
        return kind(value)
    elif type(value) in (int, float):
        if issubclass(kind, float) or (issubclass(kind, int) and kind is not bool and value == int(value)):
            return kind(value)
        if issubclass(kind, Decimal):
            return kind(str(value))
        if issubclass(kind, timedelta):
            return kind(seconds=value)
    if not is_typed_dict(kind) and isinstance(value, kind) and kind is not int:
        return value
    raise TypeError(f"got {type(value).__name__}")
