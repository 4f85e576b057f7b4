"""Parses an application's modules without running them, so that every process finds the same step names in them."""

import ast
import linecache
import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property, lru_cache
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import decode_source, find_spec, resolve_name
from typing import Any, NamedTuple

from .source_parser import parse

_MAY_HAVE_STEPS = re.compile(r"\.(step|ask)\(")
# Other objects have a method `ask` too, whose first argument may be a prompt.
_CONTEXT = re.compile(r"ctx\d*|context|current_task")
_MAY_CALL_HELPER = re.compile(r"""\(\s*ctx\s*,\s*f?["']""")
_INSTALLED = re.compile(r"(site|dist)-packages")
_CACHED_MAX = 4_096


class _Application(NamedTuple):
    package: str
    """The top-level package of the handler. Unlike other packages, it is read even if it is in site-packages."""
    search_path: tuple[str, ...]


class Contents:
    """What a module's text says about the names of steps."""

    def __init__(self, text: str, package: str) -> None:
        self.steps: list[ast.expr] = []
        """The first argument of each `.step(...)` and `ctx.ask(...)`."""
        self.helpers: set[str] = set()
        """The names of helper functions such as `helper(ctx, name)`, which use `name` as the name of a step."""
        self.calls: list[tuple[str, ast.expr]] = []
        """The function name and the string argument of each call of the form `function(ctx, "literal")`."""
        self.constants: dict[str, str] = {}
        self.imports: list[tuple[str, str]] = []
        """Each imported name as the module knows it, or `*`, with its absolute dotted name."""
        self._package = package
        with suppress(SyntaxError, ValueError, RecursionError, MemoryError):
            self._visit(parse(text), "", {})

    def _visit(self, node: ast.AST, prefix: str, helpers_by_parameter: dict[str, str]) -> None:
        match node:
            case ast.Name() | ast.Constant():
                return
            case ast.Call(ast.Attribute(owner, method), [name, *_]) if _names_step(node, owner, method):
                self.steps.append(name)
                used = {part.id for part in ast.walk(name) if isinstance(part, ast.Name)}
                self.helpers.update(helper for parameter, helper in helpers_by_parameter.items() if parameter in used)
            case ast.Call(function, [ast.Name("ctx"), ast.Constant(str()) | ast.JoinedStr() as literal, *_]):
                self.calls.append((dotted_name(function).rpartition(".")[2], literal))
            case ast.Assign([ast.Name(target)], ast.Constant(str(text))) | ast.AnnAssign(
                ast.Name(target), _, ast.Constant(str(text))
            ):
                self.constants[prefix + target] = text
            case ast.ClassDef():
                prefix += f"{node.name}."
            case ast.FunctionDef() | ast.AsyncFunctionDef():
                parameters = [arg.arg for arg in node.args.posonlyargs + node.args.args if arg.arg not in ("self", "cls")]
                helpers_by_parameter = helpers_by_parameter | dict.fromkeys(parameters[1:2], node.name)
            case ast.Import(aliases):
                self.imports += [(alias.asname or alias.name, alias.name) for alias in aliases]
            case ast.ImportFrom(module, aliases, level):
                with suppress(ImportError):
                    origin = resolve_name("." * level + (module or ""), self._package)
                    self.imports += [(alias.asname or alias.name, f"{origin}.{alias.name}") for alias in aliases]
        for child in ast.iter_child_nodes(node):
            self._visit(child, prefix, helpers_by_parameter)


def _names_step(call: ast.Call, owner: ast.expr, method: str) -> bool:
    if method != "ask":
        return method == "step" and len(call.args) > 1
    context = owner.func if isinstance(owner, ast.Call) else owner
    return _CONTEXT.fullmatch(dotted_name(context).rpartition(".")[2]) is not None


class Source:
    def __init__(self, module: str, text: str, package: str, application: _Application, is_package: bool) -> None:
        self.module = module
        self.text = text.rstrip()
        self.may_lead_to_steps = is_package or bool(_MAY_HAVE_STEPS.search(text) or _MAY_CALL_HELPER.search(text))
        self._package = package
        self._application = application

    @cached_property
    def contents(self) -> Contents:
        return _contents_of(self.text, self._package)

    @cached_property
    def imported(self) -> list["Source"]:
        return [source for _, name in self.contents.imports for source, _ in self._owners(name)]

    def constant(self, name: str, visited: set[str]) -> str | None:
        """Returns the literal behind a name such as `CHARGE` or `names.Steps.CHARGE`."""
        if name in self.contents.constants or self.module in visited:
            return self.contents.constants.get(name)
        visited.add(self.module)
        for local, absolute in self.contents.imports:
            if local == "*" or f"{name}.".startswith(f"{local}."):
                for source, member in self._owners(absolute.removesuffix("*") + name.removeprefix(local)):
                    if value := source.constant(member, visited):
                        return value
        return None

    def _owners(self, name: str) -> Iterator[tuple["Source", str]]:
        """Splits a dotted name into its longest prefix that is an application module and the rest. Yields both, if found."""
        module = name
        while module and not _spec_of(module, self._application):
            module = module.rpartition(".")[0]
        if module and (source := _source_of(module, self._application)):
            yield source, name[len(module) + 1 :]


def source_with(module_globals: dict[str, Any]) -> Source:
    """Returns the source of a running module. Its text is empty if it has none."""
    file = str(module_globals.get("__file__") or "")
    package = str(module_globals.get("__package__") or "")
    text = ""
    # A custom loader may raise anything.
    with suppress(Exception):
        linecache.checkcache(file)
        text = "".join(linecache.getlines(file, module_globals))
    application = _Application(package.partition(".")[0], tuple(sys.path))
    # The module's name is left out, because it is `__main__` in some processes.
    return Source("", text, package, application, is_package=False)


def dotted_name(node: ast.expr) -> str:
    if isinstance(node, ast.Attribute):
        return f"{dotted_name(node.value)}.{node.attr}"
    return node.id if isinstance(node, ast.Name) else ""


_contents_of = lru_cache(maxsize=_CACHED_MAX)(Contents)


@lru_cache(maxsize=_CACHED_MAX)
def _source_of(module: str, application: _Application) -> Source | None:
    spec: Any = _spec_of(module, application)
    with suppress(Exception):
        if spec.origin.endswith(".py"):
            is_package = spec.submodule_search_locations is not None
            package = module if is_package else module.rpartition(".")[0]
            return Source(module, decode_source(spec.loader.get_data(spec.origin)), package, application, is_package)
    return None


@lru_cache(maxsize=_CACHED_MAX)
def _spec_of(module: str, application: _Application) -> ModuleSpec | None:
    parent, _, name = module.rpartition(".")
    if module in ("danube_tasks", "__main__") or module in sys.stdlib_module_names:
        return None
    with suppress(Exception):
        if not parent:
            spec = find_spec(name)
        elif (outer := _spec_of(parent, application)) and outer.submodule_search_locations:
            # Use `PathFinder`, because `importlib.util.find_spec` would import the parent package.
            spec = PathFinder.find_spec(name, list(outer.submodule_search_locations))
        else:
            return None
        if spec and (module.partition(".")[0] == application.package or not _INSTALLED.search(spec.origin or "")):
            return spec
    return None
