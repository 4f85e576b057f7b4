"""Puts the current task on log records, escapes their control characters, and sets up the command's log."""

import logging
import re
import sys
import threading
import warnings
from contextlib import suppress
from functools import cache, wraps
from types import TracebackType
from typing import Any

from .._current import current_task
from .._transport.io import log
from .._values.escaping import escape_line, escape_lines, format_traceback

# The indent of the source that a `SyntaxError` quotes. Unlike that of a frame, its position names no function.
_QUOTED_SOURCE = re.compile(r'(", line \d+\n) {4}')
_python_format_warning = vars(warnings).get("_formatwarning_orig", warnings.formatwarning)


@cache
def add_task_to_records() -> None:
    """Gives `task_id` and `task_attempt` to each record that is made during a handler, unless it has them."""
    # This patches `makeRecord` instead of setting a record factory: `extra` raises `KeyError` for a name that a factory has set,
    # and a later factory may replace ours.
    make_record = logging.Logger.makeRecord

    @wraps(make_record)
    def with_task(*arguments: Any, **named: Any) -> logging.LogRecord:
        record = make_record(*arguments, **named)
        if ctx := current_task():
            vars(record).setdefault("task_id", ctx.id)
            vars(record).setdefault("task_attempt", ctx.attempt)
        return record

    logging.Logger.makeRecord = with_task  # type: ignore[method-assign]


def escape_record(record: logging.LogRecord) -> bool:
    """A logging filter that escapes a record's control characters, for the application's own log handlers."""
    # If the record cannot be formatted, the log handler reports that later.
    with suppress(Exception):
        message = record.getMessage()
        if (escaped := escape_line(message)) != message:
            record.msg = escaped
            record.args = ()
        if record.exc_info:
            escaped = format_traceback(record.exc_info[1], record.exc_info[2])
            if escaped != logging.Formatter().formatException(record.exc_info):
                record.exc_text = escaped
    return True


log.addFilter(escape_record)


def _format_error(error: BaseException | None, frames: TracebackType | None) -> str:
    return _QUOTED_SOURCE.sub(r"\1  | ", format_traceback(error, frames))


def _print_uncaught(kind: type[BaseException], error: BaseException | None, frames: TracebackType | None) -> None:
    print(_format_error(error, frames), file=sys.stderr, flush=True)


def _print_uncaught_in_thread(uncaught: threading.ExceptHookArgs) -> None:
    if not issubclass(uncaught.exc_type, SystemExit):
        print(f"Exception in thread {escape_line(threading.current_thread().name)}:", file=sys.stderr)
        _print_uncaught(uncaught.exc_type, uncaught.exc_value, uncaught.exc_traceback)


def _print_unraisable(unraisable: "sys.UnraisableHookArgs") -> None:
    heading = unraisable.err_msg or "Exception ignored in"
    if unraisable.object is not None:
        with suppress(Exception):
            heading += f": {unraisable.object!r}"
    print(escape_lines(heading), file=sys.stderr)
    _print_uncaught(unraisable.exc_type, unraisable.exc_value, unraisable.exc_traceback)


def _format_warning(message: Warning | str, category: type[Warning], filename: str, lineno: int, line: str | None = None) -> str:
    source = line and escape_lines(line.strip())
    return str(_python_format_warning(escape_lines(str(message)), category, escape_line(str(filename)), lineno, source))


class _Formatter(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        ctx = current_task()
        task = f" [{ctx.id} attempt {ctx.attempt}]" if ctx else ""
        record.message = record.getMessage()
        parts = [escape_lines(f"{self.formatTime(record)} {record.levelname}{task} {record.message}")]
        if record.exc_info:
            parts.append(_format_error(record.exc_info[1], record.exc_info[2]))
        elif record.exc_text:
            parts.append(escape_lines(record.exc_text))
        if record.stack_info:
            parts.append(escape_lines(record.stack_info))
        return "\n".join(parts)


def log_to_stderr(level: str) -> None:
    """Sets up the command's log. Call it after the imports, so that the application's own configuration wins."""
    handler = logging.StreamHandler()
    handler.setFormatter(_Formatter())
    logging.basicConfig(level=level.upper(), handlers=[handler])
    log.setLevel(level.upper())
    logging.getLogger("hpack").setLevel(logging.INFO)
    log.disabled = False
    if sys.excepthook is sys.__excepthook__:
        sys.excepthook = _print_uncaught
    if threading.excepthook is threading.__excepthook__:
        threading.excepthook = _print_uncaught_in_thread
    if sys.unraisablehook is sys.__unraisablehook__:
        sys.unraisablehook = _print_unraisable
    if warnings.formatwarning is _python_format_warning:
        warnings.formatwarning = _format_warning
