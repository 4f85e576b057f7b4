"""The three kinds of handlers. Each value opens a library as an asynchronous context manager."""

from contextlib import nullcontext

from .in_python import PythonLibrary
from .in_typescript import typescript_library

LIBRARIES = {
    "async": lambda: nullcontext(PythonLibrary(is_blocking=False)),
    "def": lambda: nullcontext(PythonLibrary(is_blocking=True)),
    "typescript": typescript_library,
}
DECORATORS = ("workflow", "worker")
