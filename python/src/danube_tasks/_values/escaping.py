"""Makes text that may quote a task's data safe for a terminal, and keeps it from passing for a line of a log."""

import re
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from traceback import TracebackException
from types import TracebackType
from typing import Any

# Control characters other than the tab and the line feed, and those that reorder text.
_CONTROLS = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
_CONTINUATION = "  | "


def escape_line(text: str) -> str:
    """Returns the text as a single line."""
    return _escape_controls(text).replace("\n", r"\n")


def escape_lines(text: str) -> str:
    """Keeps the text's line feeds, but marks each further line as a continuation."""
    return _escape_controls(text).replace("\n", "\n" + _CONTINUATION)


def format_traceback(error: BaseException | None, frames: TracebackType | None) -> str:
    """Formats an exception as Python does, but marks the further lines of messages and notes. No line feed ends the text."""
    root = TracebackException(type(error), error, frames, compact=True)  # type: ignore[arg-type]
    pending = [root]
    while pending:
        each = pending.pop()
        vars(each)["format_exception_only"] = partial(_marked_message, each.format_exception_only)
        pending += [linked for linked in (each.__cause__, each.__context__, *(each.exceptions or ())) if linked]
    return _escape_controls("".join(root.format())).removesuffix("\n")


def _marked_message(format_message: Callable[..., Iterable[str]], /, **options: Any) -> Iterator[str]:
    is_note = False
    for part in format_message(**options):
        yield (_CONTINUATION if is_note else "") + escape_lines(part.removesuffix("\n")) + "\n"
        # Only the indented position of a `SyntaxError` comes before the message. The notes follow it.
        is_note = is_note or not part.startswith(" ")


def _escape_controls(text: str) -> str:
    return _CONTROLS.sub(lambda found: ascii(found[0])[1:-1], text)
