"""Finds the variables that a handler shares with the function in which it is defined. They count as global variables."""

import inspect
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property, partial
from types import CellType, FunctionType
from typing import Any

_LOCALS = ".<locals>."


class OuterScope:
    def __init__(self, handler: Callable[..., Any] | None = None) -> None:
        self._handler = _function_of(handler)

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


def _function_of(value: Any) -> FunctionType | None:
    # `isinstance` would make a lazy proxy load its object.
    if issubclass(type(value), partial):
        return _function_of(value.func)
    inner = inspect.unwrap(value) if type(value) is FunctionType else None
    return inner if type(inner) is FunctionType else None
