"""Measures what one tool call adds to the usage of its run, so that a replay can add it again.

Parallel tools share one `RunUsage`, so the difference between its values before and after a call would count its siblings too.
A copy for each tool would hide the siblings from the limits, which Pydantic AI checks by the object's identity.
The shared object therefore has a subclass while tools run, which credits each change to the tool that makes it.
"""

import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from decimal import Decimal
from functools import cache
from typing import Any, NamedTuple

from pydantic_ai.usage import RequestUsage, RunUsage


class _Meter(NamedTuple):
    shared: RunUsage
    added: RunUsage


_meter: ContextVar[_Meter | None] = ContextVar("danube_tool_usage", default=None)
# How many running tool calls share each `RunUsage` object, keyed by the object's `id()`.
_running: Counter[int] = Counter()
_lock = threading.Lock()


@contextmanager
def metered(shared: RunUsage) -> Iterator[RunUsage]:
    """Yields the usage that this block, with the tasks and threads that it starts, adds to `shared`."""
    added = RunUsage()
    with _lock:
        if not _running[id(shared)]:
            base: type = type(shared)
            shared.__class__ = _metered_class(base)
        _running[id(shared)] += 1
    token = _meter.set(_Meter(shared, added))
    try:
        yield added
    finally:
        _meter.reset(token)
        with _lock:
            _running[id(shared)] -= 1
            if not _running[id(shared)]:
                del _running[id(shared)]
                shared.__class__ = type(shared).__bases__[0]


@cache
def _metered_class(base: Any) -> Any:
    def set_count(usage: RunUsage, name: str, value: Any) -> None:
        meter = _meter.get()
        if meter and meter.shared is usage and isinstance(value, int | float | Decimal):
            if change := value - _count(usage, name):
                setattr(meter.added, name, _count(meter.added, name) + change)
        base.__setattr__(usage, name, value)

    def increase(usage: RunUsage, incr_usage: RunUsage | RequestUsage) -> None:
        meter = _meter.get()
        if meter and meter.shared is usage:
            # The `details` are a dict that changes in place, so their changes do not pass through `set_count`.
            meter.added.incr(RunUsage(details=incr_usage.details))
        base.incr(usage, incr_usage)

    def plain_copy(usage: RunUsage, memo: object = None) -> Any:
        copied = base.__new__(base)
        vars(copied).update(vars(usage), details=dict(usage.details))
        return copied

    methods = {
        "__setattr__": set_count,
        "incr": increase,
        "__copy__": plain_copy,
        "__deepcopy__": plain_copy,
        "__eq__": lambda usage, other: plain_copy(usage) == other,
        "__reduce_ex__": lambda usage, protocol: (object.__new__, (base,), vars(usage)),
    }
    return type(base.__name__, (base,), methods)


def _count(usage: RunUsage, name: str) -> Any:
    return getattr(usage, name, None) or 0
