"""Derives a step's *target*: text that identifies its function, and is the same in every process.

Targets are used to detect renamed steps, and are coarse on purpose. If two functions share one, a task is at worst put on hold
needlessly. If one function gets two, its step can run twice.
"""

import inspect
from collections.abc import Callable, Iterator
from functools import lru_cache, partial
from types import CodeType
from typing import Any


def target_of(function: Callable[..., Any]) -> str:
    """Returns the name of a function without its module, or the words in the code of a `lambda`."""
    if hasattr(function, "__wrapped__"):
        function = inspect.unwrap(function)
    if isinstance(function, partial):
        return target_of(function.func)
    if inspect.isfunction(function) and function.__name__ == "<lambda>":
        return _target_of_code(function.__code__)
    return str(getattr(function, "__qualname__", type(function).__qualname__)).rpartition("<locals>.")[2]


def has_name(function: Callable[..., Any]) -> bool:
    """Returns whether a function's target is its name, which an edit of its code does not change."""
    return not target_of(function).startswith("[")


@lru_cache(maxsize=1024)
def _target_of_code(code: CodeType) -> str:
    """Returns the names and strings in a lambda's code.

    Instructions, numbers and local variables are left out, because they differ between versions of Python.
    """
    return ascii(sorted({*code.co_freevars, *_words_in(code)}))


def _words_in(constant: object) -> Iterator[str]:
    if isinstance(constant, str):
        yield constant
    elif isinstance(constant, CodeType):
        yield from constant.co_names
        yield from _words_in(constant.co_consts)
    elif isinstance(constant, tuple | frozenset):
        for member in constant:
            yield from _words_in(member)
