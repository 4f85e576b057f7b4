"""Reads the *starts* that a strict step records before each of its tries. It does no I/O.

A start is an `again` entry, so the broker and older workers take it for a call that may have had its effect. An operator's retry
keeps the last start of each step, without its attempt. A retry from the start keeps only a *used key* with its digests.
"""

import json
from contextlib import suppress
from enum import Enum, auto
from typing import Any, NamedTuple

from .fingerprint import hash_in

START_VALUE = {"tag": "step", "start": True}
INTERRUPTED = "StepInterrupted"
INTERRUPTED_MESSAGE = "its delivery ended while it was running, so it may have had its effect"


class Start(Enum):
    OF_WORKER = auto()
    FROM_RETRY = auto()


class EarlierUse(NamedTuple):
    """What the log says about the first call that has used a step's key."""

    entry_index: int
    is_strict: bool
    inputs: dict[str, str] | None = None
    """The digests of its hidden inputs, by name. The TypeScript package records others."""
    varies: tuple[str, ...] = ()
    """The hidden inputs in which the lookalikes up to that call differed."""


def use_in(start: Any, fingerprint: str) -> EarlierUse:
    """Reads a start or a used key, for a call with this fingerprint."""
    value = json.loads(start.value)
    inputs = value.get("inputs")
    # Other arguments hold the task anyway, and may be what now tells the calls apart.
    varies = value.get("varies") if hash_in(start.fingerprint) == hash_in(fingerprint) else None
    names = tuple(map(str, varies)) if isinstance(varies, list) else ()
    return EarlierUse(start.index, True, inputs if isinstance(inputs, dict) else None, names)


def is_used_key(entry: Any) -> bool:
    """Returns whether an `again` entry is a used key."""
    with suppress(ValueError, KeyError, TypeError):
        return json.loads(entry.value)["used_key"] is True
    return False


def listed_by(entry: Any) -> Any:
    """Returns the package that found the name of a start's or a used key's step in the source, if it did."""
    return json.loads(entry.value).get("listed_by")


def start_in(entry: Any) -> Start | None:
    """Returns which kind of start a log entry is, or None for any other entry."""
    if entry.tag == "again":
        with suppress(ValueError, KeyError, TypeError):
            if json.loads(entry.value)["start"] is True:
                # An entry that this run has written has neither a position nor an attempt yet.
                return Start.FROM_RETRY if entry.position and not entry.attempt else Start.OF_WORKER
    return None
