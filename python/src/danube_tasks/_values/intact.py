"""Checks that a value survives encoding to JSON and decoding as its declared type, so that a sender can refuse it otherwise."""

import dataclasses
from collections import abc, deque
from datetime import timedelta
from types import NoneType
from typing import Any, get_origin

from .._errors import InvalidPayload
from .class_labels import records_in
from .codec import decode_logged, encode
from .hints import choices_of, entry_types, field_types, is_typed_dict, item_types, unwrap
from .unions import rival_classes

_COLLECTIONS = (list, tuple, deque, abc.Set)
_JSON_TYPES = (str, int, float, bool, NoneType, dict, list, tuple)


def check_intact(sent: Any, arrived: Any, kind: Any, path: str = "data") -> None:
    """Raises `InvalidPayload` if a JSON round trip has changed a value.

    Conversion of plain JSON data to the declared type, such as a dict to a dataclass, is allowed.
    """
    kind = unwrap(kind)
    if choices := [unwrap(choice) for choice in choices_of(kind)]:
        own = [choice for choice in choices if _is_instance(sent, choice)]
        if own and not any(_is_instance(arrived, choice) for choice in own):
            raise _changed(sent, arrived, path)
        for choice in own or choices:
            if _is_instance(arrived, choice):
                return check_intact(sent, arrived, choice, path)
        return
    origin = get_origin(kind) or kind
    if kind is Any or kind is object or not isinstance(origin, type):
        return
    if isinstance(sent, abc.Mapping) and isinstance(arrived, abc.Mapping):
        _check_entries(sent, arrived, kind, path)
    elif isinstance(sent, _COLLECTIONS) and isinstance(arrived, _COLLECTIONS):
        _check_items(sent, arrived, kind, path)
    elif _is_model(sent) and _is_model(arrived):
        _check_models(sent, arrived, path)
    elif type(sent) is not type(arrived):
        if not _may_stand_for(sent, arrived):
            raise _changed(sent, arrived, path)
    elif dataclasses.is_dataclass(sent) and not hasattr(sent, "__pydantic_validator__"):
        hints = field_types(kind)
        for name in (field.name for field in dataclasses.fields(sent)):
            check_intact(getattr(sent, name), getattr(arrived, name), hints[name], f"{path}.{name}")
    elif isinstance(sent, timedelta) and sent != arrived:
        raise InvalidPayload(f"{path} would arrive as {arrived}, because its seconds are sent as a float")


def check_classes(value: Any, kind: Any) -> None:
    """Raises `InvalidPayload` only if a union in `kind` would decode a dataclass or model in `value` as another class."""
    try:
        if not (rivals := rival_classes(kind)):
            return
        arrived = dict(records_in(decode_logged(*encode(value), kind)))
    except Exception:
        # A value that cannot be encoded or decoded is reported later, when the caller does that itself.
        return
    for path, sent in records_in(value):
        read = arrived.get(path, sent)
        if sent is not read and {sent, read} <= rivals:
            raise InvalidPayload(f"a {sent.__name__} would arrive as a {read.__name__}; tell them apart by a Literal field")


def _is_model(value: Any) -> bool:
    return hasattr(type(value), "__pydantic_fields_set__")


def _unparameterized(model: Any) -> Any:
    return model.__pydantic_generic_metadata__["origin"] or type(model)


def _check_models(sent: Any, arrived: Any, path: str) -> None:
    """Compares only the classes of models, because their validators and serializers may change any other value on purpose."""
    if _is_model(sent) and _is_model(arrived):
        if _unparameterized(sent) is not _unparameterized(arrived):
            raise _changed(sent, arrived, path)
        for name, field in type(sent).model_fields.items():
            if not field.exclude:
                _check_models(vars(sent).get(name), vars(arrived).get(name), f"{path}.{name}")
    elif isinstance(sent, abc.Mapping) and isinstance(arrived, abc.Mapping):
        for key in sent.keys() & arrived.keys():
            _check_models(sent[key], arrived[key], f"{path}[{key!r}]")
    elif isinstance(sent, list | tuple | deque) and isinstance(arrived, list | tuple | deque) and len(sent) == len(arrived):
        for index, (item, new_item) in enumerate(zip(sent, arrived, strict=True)):
            _check_models(item, new_item, f"{path}[{index}]")


def _is_instance(value: Any, kind: Any) -> bool:
    origin = get_origin(kind) or kind
    if is_typed_dict(origin):
        return isinstance(value, dict)
    return isinstance(origin, type) and issubclass(type(value), origin)


def _may_stand_for(sent: Any, arrived: Any) -> bool:
    if isinstance(sent, int | float) and isinstance(arrived, int | float):
        return sent == arrived or sent != sent
    if isinstance(sent, str | bytes | bytearray) and sent == arrived:
        return True
    return type(sent) in _JSON_TYPES


def _check_entries(sent: abc.Mapping[Any, Any], arrived: abc.Mapping[Any, Any], kind: Any, path: str) -> None:
    if is_typed_dict(get_origin(kind) or kind):
        for name, hint in field_types(kind).items():
            if name in sent:
                check_intact(sent[name], arrived[name], hint, f"{path}.{name}")
        return
    if len(sent) != len(arrived):
        raise InvalidPayload(f"{path} would arrive with {len(arrived)} of its {len(sent)} keys")
    keys, items = entry_types(kind)
    for (key, item), (new_key, new_item) in zip(sent.items(), arrived.items(), strict=True):
        check_intact(key, new_key, keys, f"a key of {path}")
        if keys is str and not isinstance(key, str):
            raise _changed(key, new_key, f"a key of {path}")
        check_intact(item, new_item, items, f"{path}[{key!r}]")


def _check_items(sent: abc.Collection[Any], arrived: abc.Collection[Any], kind: Any, path: str) -> None:
    hints = item_types(kind, len(sent))
    if not isinstance(arrived, abc.Set):
        for index, (item, new_item, hint) in enumerate(zip(sent, arrived, hints, strict=False)):
            check_intact(item, new_item, hint, f"{path}[{index}]")
    # Sets are unordered, so compare their sizes and item types instead of item by item.
    elif isinstance(sent, abc.Set) and Any not in hints[:1] and sent != arrived:
        if len(sent) != len(arrived) or set(map(type, sent)) != set(map(type, arrived)):
            raise InvalidPayload(f"{path} would arrive with other items")


def _changed(sent: Any, arrived: Any, path: str) -> InvalidPayload:
    return InvalidPayload(f"{path} is a {type(sent).__name__}, and would arrive as a {type(arrived).__name__}")
