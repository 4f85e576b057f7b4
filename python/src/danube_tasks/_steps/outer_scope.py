"""Finds the variables and objects that outlast a delivery, because the handler has them from around itself."""

import gc
import inspect
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cached_property, partial
from itertools import islice
from types import AsyncGeneratorType, CellType, CodeType, CoroutineType, FrameType, FunctionType, GeneratorType, ModuleType
from typing import Any

_LOCALS = ".<locals>."
_VISITED_MAX = 20_000
_REFERENTS_MAX = 256
# These lead to the variables of running deliveries, or to all of the program.
_UNFOLLOWED_TYPES = (FrameType, GeneratorType, CoroutineType, AsyncGeneratorType, ModuleType, CodeType)
_UNFOLLOWED_PACKAGES = ("danube_tasks", "asyncio", "_asyncio", "logging", "threading", "_contextvars")


class OuterScope:
    def __init__(self, handler: Callable[..., Any] | None = None) -> None:
        self._declared = handler
        self._handler = _function_of(handler)

    def leads_to(self, *objects: Any) -> bool:
        """Returns whether the handler's global and captured variables lead to one of the objects. It may search for long."""
        pending = deque([self._declared])
        # The values are kept, so that no other object gets the same id.
        found = {id(self._declared): self._declared}
        while pending and len(found) < _VISITED_MAX and not any(id(each) in found for each in objects):
            # Errors are ignored, because another thread may be changing the value.
            with suppress(Exception):
                for referent in _referents_of(pending.popleft()):
                    if id(referent) not in found and not issubclass(type(referent), (str, int, float, bytes, type(None))):
                        found[id(referent)] = referent
                        pending.append(referent)
        return any(id(each) in found for each in objects)

    def has(self, function: FunctionType, cell: CellType) -> bool:
        """Returns whether a variable that `function` has captured outlasts a delivery, as far as the handler shows."""
        return self._is_beside_handler(function) or id(cell) in self._cells

    def _is_beside_handler(self, function: FunctionType) -> bool:
        if not self._handler or function.__code__.co_filename != self._handler.__code__.co_filename:
            return False
        home = function.__code__.co_qualname.rpartition(_LOCALS)[0]
        return bool(home) and self._handler.__code__.co_qualname.startswith(home + _LOCALS)

    @cached_property
    def _cells(self) -> dict[int, CellType]:
        """The variables of the handler, and of the functions beside it that it uses."""
        cells: dict[int, CellType] = {}
        pending = list(self._handler.__closure__ or ()) if self._handler else []
        while pending:
            cell = pending.pop()
            if id(cell) in cells:
                continue
            cells[id(cell)] = cell
            # A variable that is not assigned yet has no contents.
            with suppress(ValueError):
                if (function := _function_of(cell.cell_contents)) and self._is_beside_handler(function):
                    pending += function.__closure__ or ()
        return cells


def _referents_of(value: Any) -> Iterator[Any]:
    kind = type(value)
    if kind is FunctionType:
        yield from (*(value.__closure__ or ()), value.__defaults__, value.__kwdefaults__, vars(value))
        names = list(dict.fromkeys(_names_in(value.__code__)))
        yield from _named(value.__globals__, names, depth=0)
    elif issubclass(kind, type):
        yield from islice(vars(value).values(), _REFERENTS_MAX)
    elif not issubclass(kind, _UNFOLLOWED_TYPES) and kind.__module__.partition(".")[0] not in _UNFOLLOWED_PACKAGES:
        yield from (each for each in gc.get_referents(value)[:_REFERENTS_MAX] if each is not kind)


def _named(variables: dict[str, Any], names: list[str], depth: int) -> Iterator[Any]:
    """Returns the variables of a module that have these names, also in the modules among them."""
    for value in (variables[name] for name in names if name in variables):
        yield value
        if type(value) is ModuleType and depth < 3:
            yield from _named(vars(value), names, depth + 1)


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if type(constant) is CodeType:
            yield from _names_in(constant)


def _function_of(value: Any) -> FunctionType | None:
    # `isinstance` would make a lazy proxy load its object.
    if issubclass(type(value), partial):
        return _function_of(value.func)
    inner = inspect.unwrap(value) if type(value) is FunctionType else None
    return inner if type(inner) is FunctionType else None
