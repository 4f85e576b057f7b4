"""Finds the names of a workflow's steps in its source files. docs/design/steps.md says which it finds."""

import ast
import inspect
import re
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any

from .entries import NAME_LEN_MAX
from .source_files import Source, dotted_name, source_with

COMPUTED = "{}"
"""The placeholder for a part of a step name that is computed at run time."""

_NAMES_MAX = 500
_FILES_MAX = 100
_PLACEHOLDER = re.compile(r"\{[^{}]*\}|%[sd]")
_SURROGATE = re.compile(r"[\ud800-\udfff]")


def step_names_of(handler: Callable[..., Any]) -> tuple[str, ...]:
    """Returns the step names in the source files of a handler.

    Call it while the handler is imported, because a deploy may later replace the files of a running process.
    """
    sources = _sources_from(source_with(_globals_of(handler)))
    helpers = {helper for source in sources for helper in source.contents.helpers}
    names: list[str] = []
    for source in sources:
        # Keep only the string arguments that a helper uses as a step name. Strings passed to other functions may be secrets.
        literals = [literal for function, literal in source.contents.calls if function in helpers]
        names += _names_in(source, (*source.contents.steps, *literals))
    return tuple(sorted(names[:_NAMES_MAX]))


def _globals_of(handler: Callable[..., Any]) -> dict[str, Any]:
    handler = inspect.unwrap(handler)
    if isinstance(handler, partial):
        return _globals_of(handler.func)
    return getattr(handler, "__globals__", None) or getattr(inspect.getmodule(handler), "__dict__", {})


def _sources_from(home: Source) -> list[Source]:
    sources = [home]
    modules: set[str] = set()
    for source in sources:
        for imported in source.imported:
            # A circular import leads back to the handler's file, which may be running as `__main__`.
            if imported.may_lead_to_steps and imported.module not in modules and imported.text not in ("", home.text):
                modules.add(imported.module)
                sources.append(imported)
                if len(sources) == _FILES_MAX:
                    return sources
    return sources


@lru_cache(maxsize=4 * _FILES_MAX)
def _names_in(source: Source, nodes: tuple[ast.expr, ...]) -> list[str]:
    names = (name for node in nodes for name in _spellings(node, source))
    return [name for name in names if not _SURROGATE.search(name) and 0 < len(name.encode()) <= NAME_LEN_MAX]


def _spellings(node: ast.expr, source: Source) -> list[str]:
    if isinstance(node, ast.IfExp):
        return _spellings(node.body, source) + _spellings(node.orelse, source)
    return [_pattern_of(node, source)]


def _pattern_of(node: ast.expr, source: Source) -> str:
    match node:
        case ast.Constant(str(text)):
            return text
        case ast.JoinedStr(parts):
            return "".join(_pattern_of(part, source) for part in parts)
        case ast.BinOp(left, ast.Add(), right):
            return _pattern_of(left, source) + _pattern_of(right, source)
        case ast.BinOp(template, ast.Mod()) | ast.Call(ast.Attribute(template, "format")):
            return _PLACEHOLDER.sub(COMPUTED, _pattern_of(template, source))
        case ast.Name(constant) | ast.Attribute(attr=constant) if constant.isupper():
            return source.constant(dotted_name(node), set()) or COMPUTED
    return COMPUTED
