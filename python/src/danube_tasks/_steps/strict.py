"""Reads the *starts* that a strict step records before each of its tries. It does no I/O.

A start is an `again` entry, so the broker and older workers take it for a call that may have had its effect. An operator's retry
keeps the last start of each step, without its attempt. A retry from the start keeps only a *used key* with its fingerprint.
"""

import json
from contextlib import suppress
from enum import Enum, auto
from typing import Any

START_VALUE = {"tag": "step", "start": True}
INTERRUPTED = "StepInterrupted"
INTERRUPTED_MESSAGE = "its delivery ended while it was running, so it may have had its effect"


class Start(Enum):
    OF_WORKER = auto()
    FROM_RETRY = auto()


def is_used_key(entry: Any) -> bool:
    """Returns whether an `again` entry is a used key."""
    with suppress(ValueError, KeyError, TypeError):
        return json.loads(entry.value)["used_key"] is True
    return False


def start_in(entry: Any) -> Start | None:
    """Returns which kind of start a log entry is, or None for any other entry."""
    if entry.tag == "again":
        with suppress(ValueError, KeyError, TypeError):
            if json.loads(entry.value)["start"] is True:
                # An entry that this run has written has neither a position nor an attempt yet.
                return Start.FROM_RETRY if entry.position and not entry.attempt else Start.OF_WORKER
    return None
