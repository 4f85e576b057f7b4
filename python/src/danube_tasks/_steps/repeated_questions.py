"""Warns of questions that differ only in their `notify`. A replay in another order would give one the answer to the other."""

from collections.abc import Callable
from functools import lru_cache

from .._transport.io import log
from .exact import HiddenTexts
from .hidden_inputs import Input, are_same, inputs_of
from .outer_scope import OuterScope


class RepeatedQuestions:
    def __init__(self) -> None:
        self._first: dict[tuple[str, str], list[Input]] = {}

    def add(self, name: str, text: str, notify: Callable[[str], object]) -> None:
        inputs = inputs_of([notify], OuterScope(), HiddenTexts())
        if not are_same(self._first.setdefault((name, text), inputs), inputs):
            _warn(name)


@lru_cache(maxsize=256)
def _warn(name: str) -> None:
    log.warning(
        'question "%s" is repeated with the same text but another `notify`, so a changed order goes unnoticed; '
        "put everything that is approved into the text",
        name,
    )
