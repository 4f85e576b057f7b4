"""Prints the public API of the package in the given directory, one fact a line, without importing it.

Public are the names in `__all__` of `__init__.py` and of each module whose name has no leading underscore, those of each
subpackage's `__init__.py`, and the subcommands and flags of the package's commands.
"""

import ast
import sys
from collections.abc import Iterator
from pathlib import Path

Function = ast.FunctionDef | ast.AsyncFunctionDef


def is_public(name: str) -> bool:
    return not name.startswith("_") or name.endswith("__")


def is_overload(node: ast.stmt) -> bool:
    """Returns whether a statement is one of the typed forms of a function, which follows them."""
    return isinstance(node, Function) and "overload" in map(ast.unparse, node.decorator_list)


def find(file: Path, name: str) -> tuple[Path, ast.stmt] | None:
    """Returns the statement that defines `name` in a module, following imports within the package."""
    for node in ast.parse(file.read_text(encoding="utf-8")).body:
        if isinstance(node, Function | ast.ClassDef) and node.name == name and not is_overload(node):
            return file, node
        if isinstance(node, ast.Assign) and name in map(ast.unparse, node.targets):
            return file, node
        if isinstance(node, ast.ImportFrom) and node.level == 1 and node.module:
            for alias in node.names:
                if (alias.asname or alias.name) == name:
                    return find(file.parent.joinpath(*node.module.split(".")).with_suffix(".py"), alias.name)
    return None


def value_of(file: Path, expression: ast.expr) -> str:
    """Returns the text of an expression, or that of the constant which it names."""
    found = find(file, expression.id) if isinstance(expression, ast.Name) else None
    if found and isinstance(found[1], ast.Assign):
        return ast.unparse(found[1].value)
    return ast.unparse(expression)


def function_facts(file: Path, name: str, node: Function) -> Iterator[str]:
    decorators = [ast.unparse(one).replace("cached_property", "property") for one in node.decorator_list]
    kind = "async def" if isinstance(node, ast.AsyncFunctionDef) else "def"
    yield " ".join([name, *(f"@{one}" for one in decorators), kind])
    arguments = node.args
    positional = arguments.posonlyargs + arguments.args
    defaults = [None] * (len(positional) - len(arguments.defaults)) + arguments.defaults + arguments.kw_defaults
    for index, (argument, default) in enumerate(zip(positional + arguments.kwonlyargs, defaults, strict=True)):
        if argument.arg == "self":
            continue
        if argument in positional:
            yield f"{name} position {index} is {argument.arg}"
        if argument not in arguments.posonlyargs:
            yield f"{name} keyword {argument.arg}"
        yield f"{name} default {argument.arg}={value_of(file, default)}" if default else f"{name} requires {argument.arg}"
    if arguments.vararg:
        yield f"{name} position {len(positional)} is *"
    if arguments.kwarg:
        yield f"{name} keyword **"


def class_facts(file: Path, name: str, node: ast.ClassDef) -> Iterator[str]:
    yield f"{name} class"
    for base in map(ast.unparse, node.bases):
        private = None if is_public(base) else find(file, base)
        if private and isinstance(private[1], ast.ClassDef):
            yield from class_facts(private[0], name, private[1])
        else:
            yield f"{name} base {base}"
    is_dataclass = any("dataclass" in ast.unparse(one) for one in node.decorator_list)
    is_total = not any(ast.unparse(keyword) == "total=False" for keyword in node.keywords)
    fields = [member for member in node.body if isinstance(member, ast.AnnAssign)]
    for index, field in enumerate(fields):
        target = ast.unparse(field.target)
        if not is_public(target):
            continue
        yield f"{name}.{target} attribute"
        if is_dataclass:
            yield f"{name} position {index} is {target}"
        if is_total and not field.value:
            yield f"{name} requires {target}"
        if isinstance(field.annotation, ast.Subscript) and ast.unparse(field.annotation.value) == "Literal":
            values = (one for one in ast.walk(field.annotation) if isinstance(one, ast.Constant))
            yield from (f"{name}.{target} value {one.value!r}" for one in values)
    for member in node.body:
        if isinstance(member, Function) and is_public(member.name) and not is_overload(member):
            yield from function_facts(file, f"{name}.{member.name}", member)
    for inner in ast.walk(node):
        is_assigned = isinstance(inner, ast.Attribute) and isinstance(inner.ctx, ast.Store)
        if is_assigned and ast.unparse(inner.value) == "self" and is_public(inner.attr):
            yield f"{name}.{inner.attr} attribute"


def module_facts(package: Path, file: Path) -> Iterator[str]:
    module = ".".join(file.relative_to(package.parent).with_suffix("").parts).removesuffix(".__init__")
    exported = find(file, "__all__")
    if not exported or not isinstance(exported[1], ast.Assign):
        sys.exit(f"{file} is public and has no __all__")
    for name in ast.literal_eval(exported[1].value):
        source, node = find(file, name) or sys.exit(f"{file} exports `{name}` and does not define it")
        if isinstance(node, ast.ClassDef):
            yield from class_facts(source, f"{module}.{name}", node)
        elif isinstance(node, Function):
            yield from function_facts(source, f"{module}.{name}", node)
        else:
            yield f"{module}.{name} attribute"


def command_facts(file: Path) -> Iterator[str]:
    """Yields the subcommands and flags that a module declares with `argparse`, without the command that has them."""
    for node in ast.walk(ast.parse(file.read_text(encoding="utf-8"))):
        if isinstance(node, ast.Call) and ast.unparse(node.func).endswith(("add", ".add_argument", ".add_parser")):
            for name in (str(argument.value) for argument in node.args if isinstance(argument, ast.Constant)):
                if name.startswith("-") or ast.unparse(node.func).endswith(".add_parser"):
                    yield f"commands accept {name}"


def package_facts(package: Path) -> Iterator[str]:
    for file in [*package.glob("*.py"), *package.glob("[!_]*/__init__.py")]:
        if is_public(file.stem):
            yield from module_facts(package, file)
    for file in package.rglob("*.py"):
        yield from command_facts(file)


if __name__ == "__main__":
    for fact in package_facts(Path(sys.argv[1])):
        print(fact)
