"""Prints the public names of the Python package as JSON, for `names.test.js`."""

import inspect
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, ParamSpecArgs, ParamSpecKwargs

import danube_tasks
from danube_tasks import testing

# Applications construct only these.
CONSTRUCTED = ("Client", "TestContext")


def arguments(path: str, function: Any) -> Iterator[str]:
    for name, parameter in inspect.signature(function).parameters.items():
        # A step passes these on to its function. In TypeScript that is a closure.
        if isinstance(parameter.annotation, ParamSpecArgs | ParamSpecKwargs):
            continue
        if parameter.kind is parameter.VAR_KEYWORD:
            yield from (f"{path}({key})" for key in parameter.annotation.__args__[0].__annotations__)
        elif name != "self":
            yield f"{path}({name})"


def names_of(name: str, value: Any) -> Iterator[str]:
    yield name
    if not inspect.isclass(value) or name in CONSTRUCTED:
        yield from arguments(name, value)
    if inspect.isclass(value):
        assigned = re.findall(r"\bself\.(\w+)", inspect.getsource(value))
        for member in sorted({*vars(value), *inspect.get_annotations(value), *assigned}):
            if not member.startswith("_") and not hasattr(Exception, member):
                yield f"{name}.{member}"
                if inspect.isfunction(method := getattr(value, member, None)):
                    yield from arguments(f"{name}.{member}", method)


def exports(module: Any) -> list[str]:
    return [
        found for name in module.__all__ if not name.lower().startswith("sync") for found in names_of(name, getattr(module, name))
    ]


if __name__ == "__main__":
    package = Path(danube_tasks.__file__).parent
    source = "".join(file.read_text() for file in [*package.glob("*.py"), *package.glob("_*/*.py")])
    variables = sorted(set(re.findall(r'"(DANUBE_\w+)"', source)))
    print(json.dumps({"index": exports(danube_tasks), "testing": exports(testing), "variables": variables}))
