"""Tracks the questions in a step log, and decides what their answers mean. It does no I/O.

`ctx.ask(NAME)` makes up to three calls: the step `NAME` records the question with a random signal, the step `NAME/notify` passes
that signal on, and the wait `NAME/SIGNAL` takes the answer. The last two are the *parts* of the question.
"""

import json
import re
import secrets
import sys
from contextlib import suppress
from typing import Any, NamedTuple

from .._step_errors import StepRefused
from .acceptances import Change, change_of
from .entries import check_name

SIGNAL_PREFIX = "x-danube-ask-"
SIGNAL_PATTERN = SIGNAL_PREFIX + "[0-9a-f]{32}"
NOTIFY_SUFFIX = "/notify"
TARGET = "x-danube-ask"
"""Stands for the function in the fingerprint of a question, so that both packages record the same one."""
# With this length in bytes, the name of the wait fits the limit on names too.
NAME_LEN_MAX = 150
TEXT_LEN_MAX = 64 << 10

_SIGNAL = re.compile(SIGNAL_PATTERN)
_PART = re.compile(rf"(.+)(?:{NOTIFY_SUFFIX}(?:#\d+)?|/{SIGNAL_PATTERN})", re.DOTALL)
# The longest entry that can be a question. JSON takes up to six bytes for one.
_ENTRY_LEN_MAX = 7 * TEXT_LEN_MAX
_ANSWERS = {"yes": True, "true": True, "no": False, "false": False}


class RecordedQuestion(NamedTuple):
    step: str
    """The name of its entry, with a suffix such as `#2`."""
    entry_index: int
    signal: str
    text: str


def new_question(text: str) -> dict[str, str]:
    """Returns the value of a question's entry."""
    return {"signal": SIGNAL_PREFIX + secrets.token_hex(16), "question": text}


def question_in(entry: Any) -> RecordedQuestion | None:
    if entry.tag == "step" and len(payload := entry.value) <= _ENTRY_LEN_MAX and SIGNAL_PREFIX.encode() in payload:
        with suppress(ValueError, KeyError, TypeError):
            value = json.loads(payload)
            if _SIGNAL.fullmatch(value["signal"]) and isinstance(value["question"], str):
                return RecordedQuestion(entry.name, entry.index, value["signal"], value["question"])
    return None


def is_answer(signal: str) -> bool:
    return signal.startswith(SIGNAL_PREFIX)


def approval_in(answer: Any) -> bool | None:
    """Returns whether an answer approves, or None if it is neither yes nor no."""
    if isinstance(answer, str):
        return _ANSWERS.get(answer.lower())
    return answer if isinstance(answer, bool) else None


def check_question(name: str, text: str) -> None:
    check_name(name)
    if len(name.encode()) > NAME_LEN_MAX:
        raise StepRefused(name, "Invalid", f"the name of a question has 1 to {NAME_LEN_MAX} bytes")
    if not isinstance(text, str):
        raise TypeError(f"a question is text, not a {type(text).__name__}")
    if not 0 < len(text.encode()) <= TEXT_LEN_MAX:
        raise StepRefused(name, "Invalid", f"the text of a question has 1 to {TEXT_LEN_MAX} bytes")


class Questions:
    """The questions of one run of a handler. The step log's lock guards it."""

    def __init__(self) -> None:
        self.by_signal: dict[str, RecordedQuestion] = {}
        self.changes: list[Change] = []
        # The question that the handler has asked last under each name, and the question of each part.
        self._latest: dict[str, RecordedQuestion] = {}
        self._by_part: dict[tuple[str, str], RecordedQuestion] = {}

    def add(self, entry: Any) -> None:
        if question := question_in(entry):
            self.by_signal.setdefault(question.signal, question)

    def open(self, name: str, value: Any, text: str | None = None) -> str:
        """Notes that the step of the question `name` has returned `value`. Returns the signal to wait for.

        The task is held at its next new call if the step has recorded another text than `text`, or no question at all.
        """
        question = self.by_signal.get(str(value.get("signal"))) if isinstance(value, dict) else None
        if question is None:
            # To go on would give the recorded step the next number, so that it would run again.
            reason = f"would ask `{name}`, but has recorded a step with that name (accepting has no effect)"
            self.changes.append(change_of(reason, sys.maxsize))
            return SIGNAL_PREFIX + 32 * "0"
        self._latest[name] = question
        if text is not None and text != question.text:
            reason = f"would ask `{name}` with another text than it has recorded"
            self.changes.append(change_of(reason, question.entry_index, question.signal, text))
        return question.signal

    def link(self, kind: str, name: str) -> RecordedQuestion | None:
        """Notes a call that the handler makes. Returns its question, if it is a part of one."""
        if self._latest and (part := _PART.fullmatch(name)) and (question := self._latest.get(part[1])):
            self._by_part[kind, name] = question
            return question
        return None

    def notified_by(self, step: str) -> RecordedQuestion | None:
        return self._by_part.get(("step", step))
