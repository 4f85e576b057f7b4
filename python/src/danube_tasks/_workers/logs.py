"""Puts the current task on log records, and sets up the command's log."""

import logging
from functools import cache, wraps
from typing import Any

from .._current import current_task
from .._transport.io import log


@cache
def add_task_to_records() -> None:
    """Gives `task_id` and `task_attempt` to each record that is made during a handler, unless it has them."""
    # Not a record factory: `extra` raises KeyError for a name that a factory has set, and a later factory may replace ours.
    make_record = logging.Logger.makeRecord

    @wraps(make_record)
    def with_task(*arguments: Any, **named: Any) -> logging.LogRecord:
        record = make_record(*arguments, **named)
        if ctx := current_task():
            vars(record).setdefault("task_id", ctx.id)
            vars(record).setdefault("task_attempt", ctx.attempt)
        return record

    logging.Logger.makeRecord = with_task  # type: ignore[method-assign]


class _Formatter(logging.Formatter):
    def formatMessage(self, record: logging.LogRecord) -> str:
        ctx = current_task()
        task = f" [{ctx.id} attempt {ctx.attempt}]" if ctx else ""
        return f"{self.formatTime(record)} {record.levelname}{task} {record.message}"


def log_to_stderr(level: str) -> None:
    """Sets up the command's log. Call it after the imports, so that the application's own configuration wins."""
    handler = logging.StreamHandler()
    handler.setFormatter(_Formatter())
    logging.basicConfig(level=level.upper(), handlers=[handler])
    log.setLevel(level.upper())
    logging.getLogger("hpack").setLevel(logging.INFO)
    log.disabled = False
