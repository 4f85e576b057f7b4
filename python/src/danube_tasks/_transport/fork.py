"""Keeps this package's descriptors out of a process that the application forks."""

import asyncio
import os
import sys
from contextlib import suppress
from typing import Any, NoReturn

from .._values.escaping import escape_lines, format_traceback

# The files and sockets that a forked child must not keep. Its copy of a socket would keep a dead parent's stream open, or wake
# the parent.
private_files: set[Any] = set()


def files_of(loop: asyncio.AbstractEventLoop) -> list[Any]:
    """Returns an event loop's wake-up sockets and its selector, for which asyncio has no public names."""
    found = (getattr(loop, name, None) for name in ("_ssock", "_csock", "_selector"))
    return [file for file in found if hasattr(file, "fileno")]


def exit_fork(error: BaseException | None) -> NoReturn:
    """Exits a process that a handler has forked, once the handler ends in it. The child must not go on as a second worker."""
    code = error.code if isinstance(error, SystemExit) else error
    with suppress(Exception):
        if isinstance(code, BaseException):
            print(format_traceback(code, code.__traceback__), file=sys.stderr)
        elif not isinstance(code, int | None):
            print(escape_lines(str(code)), file=sys.stderr)
        sys.stdout.flush()
        sys.stderr.flush()
    os._exit(code or 0 if isinstance(code, int | None) else 1)


def _disconnect() -> None:
    # The descriptors are replaced instead of closed, because their objects would later close a number that is in use again.
    with open(os.devnull, "rb") as null:
        while private_files:
            with suppress(OSError, ValueError):
                if (descriptor := private_files.pop().fileno()) >= 0:
                    os.dup2(null.fileno(), descriptor, inheritable=False)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_disconnect)
