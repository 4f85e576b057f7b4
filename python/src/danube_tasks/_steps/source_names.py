"""Finds the names of a workflow's steps in its source files. docs/design/steps.md says which it finds."""

import ast
import inspect
import linecache
import re
import sys
from collections.abc import Callable, Iterator
from functools import lru_cache, partial
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from .entries import NAME_LEN_MAX

COMPUTED = "{}"
"""Stands for a part of a name that only a run can tell."""

_NAMES_MAX = 500
_MAY_HAVE_STEPS = re.compile(r"\.step\(|\(\s*ctx\s*,")
_PLACEHOLDER = re.compile(r"\{[^{}]*\}|%[sd]")

_Globals = dict[str, Any]


class _Parsed(NamedTuple):
    names: list[ast.expr]
    constants: dict[str, str]


def step_names_of(handler: Callable[..., Any]) -> tuple[str, ...]:
    """Call it while the handler is imported, because a deploy may later replace the files of a running process."""
    home = _globals_of(handler)
    modules = [home]
    seen = {id(home)}
    names: list[str] = []
    for module in modules:
        found = _names_in(module)
        names += found
        if not found and module is not home:
            continue
        for imported in _imports_of(module):
            if id(imported) not in seen and _is_application(imported, home):
                seen.add(id(imported))
                modules.append(imported)
    return tuple(sorted(names[:_NAMES_MAX]))


def _globals_of(handler: Callable[..., Any]) -> _Globals:
    handler = inspect.unwrap(handler)
    if isinstance(handler, partial):
        return _globals_of(handler.func)
    return getattr(handler, "__globals__", None) or getattr(inspect.getmodule(handler), "__dict__", {})


def _imports_of(module: _Globals) -> Iterator[_Globals]:
    for value in list(module.values()):
        # `isinstance` would make a lazy proxy load its object.
        if type(value) is ModuleType:
            yield vars(value)
        elif issubclass(type(value), FunctionType | type) and (origin := sys.modules.get(str(value.__module__))):
            yield vars(origin)


def _is_application(module: _Globals, home: _Globals) -> bool:
    package = _package_of(module)
    is_installed = re.search(r"(site|dist)-packages", module.get("__file__") or "")
    return package == _package_of(home) or not (is_installed or package == "danube_tasks" or package in sys.stdlib_module_names)


def _package_of(module: _Globals) -> str:
    return str(module.get("__package__") or module.get("__name__")).partition(".")[0]


def _names_in(module: _Globals) -> list[str]:
    file = module.get("__file__") or ""
    linecache.checkcache(file)
    parsed = _parse("".join(linecache.getlines(file, module)))
    names = (name for node in parsed.names for name in _spellings(node, parsed.constants | module))
    return [name for name in names if 0 < len(name.encode(errors="replace")) <= NAME_LEN_MAX]


@lru_cache(maxsize=128)
def _parse(source: str) -> _Parsed:
    parsed = _Parsed([], {})
    try:
        tree = ast.parse(source if _MAY_HAVE_STEPS.search(source) else "")
    except (SyntaxError, ValueError):
        return parsed
    for node in ast.walk(tree):
        match node:
            case ast.Call(ast.Attribute(attr="step"), [name, _, *_]):
                parsed.names.append(name)
            case ast.Call(args=[ast.Name("ctx"), ast.Constant(str()) | ast.JoinedStr() as name, *_]):
                parsed.names.append(name)
            case ast.Assign([ast.Name(constant)], ast.Constant(str(text))):
                parsed.constants[constant] = text
    return parsed


def _spellings(node: ast.expr, scope: _Globals) -> list[str]:
    if isinstance(node, ast.IfExp):
        return _spellings(node.body, scope) + _spellings(node.orelse, scope)
    return [_pattern_of(node, scope)]


def _pattern_of(node: ast.expr, scope: _Globals) -> str:
    match node:
        case ast.Constant(str(text)):
            return text
        case ast.JoinedStr(parts):
            return "".join(_pattern_of(part, scope) for part in parts)
        case ast.BinOp(left, ast.Add(), right):
            return _pattern_of(left, scope) + _pattern_of(right, scope)
        case ast.BinOp(template, ast.Mod()) | ast.Call(ast.Attribute(template, "format")):
            return _PLACEHOLDER.sub(COMPUTED, _pattern_of(template, scope))
        case ast.Name(constant) | ast.Attribute(attr=constant) if constant.isupper():
            value = _value_of(node, scope)
            return str.__str__(value) if issubclass(type(value), str) else COMPUTED
    return COMPUTED


def _value_of(node: ast.expr, scope: _Globals) -> Any:
    if isinstance(node, ast.Attribute):
        owner = _value_of(node.value, scope)
        return getattr(owner, node.attr, None) if issubclass(type(owner), ModuleType | type) else None
    return scope.get(node.id) if isinstance(node, ast.Name) else None
