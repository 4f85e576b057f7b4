"""Matches the answers of a `TestContext` with questions, whose signals are random. It does no I/O."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from .path import unnumbered
from .questions import RecordedQuestion, question_in


class Answer(NamedTuple):
    name: str
    """The name of the question."""
    entry: Any
    """The signal, which gets its name from the question."""
    at: int


class Answers:
    def __init__(self) -> None:
        self.waiting: list[Answer] = []
        """The answers whose questions have not been asked yet."""
        self._matched: set[str] = set()

    def add(self, answer: Answer, entries: Sequence[Any]) -> Answer | None:
        """Returns the answer, ready to be sent, if the last question of its name is open. Otherwise keeps it for the next."""
        self.waiting.append(answer)
        questions = filter(None, map(question_in, reversed(entries)))
        last = next((question for question in questions if _has_name(question, answer.name)), None)
        if last is None or any(entry.name.endswith(last.signal) and _ends_question(entry) for entry in entries):
            return None
        return self.match(last)

    def match(self, question: RecordedQuestion) -> Answer | None:
        """Returns the oldest waiting answer for a question, ready to be sent, unless it has had one."""
        found = next((answer for answer in self.waiting if _has_name(question, answer.name)), None)
        if found is None or question.signal in self._matched:
            return None
        self._matched.add(question.signal)
        self.waiting.remove(found)
        found.entry.name = question.signal
        return found


def _has_name(question: RecordedQuestion, name: str) -> bool:
    return name in (question.step, unnumbered(question.step))


def _ends_question(entry: Any) -> bool:
    return bool(entry.kind == "signal" or entry.tag == "wait")
