"""Says why a task parks. The broker parses the names of signals and the texts of questions in it, so they are whole JSON."""

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

from .once import is_first
from .questions import RecordedQuestion

if TYPE_CHECKING:
    from .replay import Need

# The broker keeps this many bytes. Names leave some of them for a count of the omitted ones.
_REASON_LEN_MAX = 1_024
_NAMES_LEN_MAX = 1_000
_TEXT_LEN_MAX = 600


def reason_of(needs: Sequence["Need"], questions: Mapping[str, RecordedQuestion]) -> str:
    if signals := dict.fromkeys(name for need in needs for name in need.signals):
        return _awaiting_signals(list(signals), questions)
    if joins := [need for need in needs if need.children]:
        count = sum(need.children for need in joins if need.step == joins[0].step)
        return _listed(f"waiting for {count} {'child' if count == 1 else 'children'} of ", [joins[0].step])
    first = min(needs, key=lambda need: need.wake_in_ms)
    return _listed("retrying step " if first.is_backoff else "sleeping in ", [first.step])


def warning_of_long_text(name: str, text: str) -> str | None:
    """Returns a warning if listings cut the text of a question, once for each name."""
    if len(_quoted(text).encode()) <= _TEXT_LEN_MAX or not is_first("long question", name):
        return None
    return f"listings cut the question {_quoted(name)} at {_TEXT_LEN_MAX} bytes; shorten it, or put what is approved first"


def _awaiting_signals(signals: list[str], questions: Mapping[str, RecordedQuestion]) -> str:
    asked = [signal for signal in signals if signal in questions]
    others = [signal for signal in signals if signal not in questions]
    first_text = f"; asks {_shortened(questions[asked[0]].text)}" if asked else ""
    names = _listed("waiting for signal ", asked + others, _NAMES_LEN_MAX - len(first_text.encode()))
    reason = names + first_text
    for signal in asked[1:]:
        longer = f"{reason}, {_shortened(questions[signal].text)}"
        if signal not in names or len(longer.encode()) > _REASON_LEN_MAX:
            break
        reason = longer
    return reason


def _shortened(text: str) -> str:
    """Returns the JSON of a question's text. If that is too long, the text is cut and ends with an ellipsis."""
    if len((whole := _quoted(text)).encode()) <= _TEXT_LEN_MAX:
        return whole
    room = _TEXT_LEN_MAX - len(_quoted("…").encode())
    kept = ""
    for character in text:
        room -= len(_quoted(character).encode()) - len('""')
        if room < 0:
            break
        kept += character
    return _quoted(kept + "…")


def _listed(beginning: str, names: Iterable[str], len_max: int = _NAMES_LEN_MAX) -> str:
    """Appends quoted names to `beginning`. Those that do not fit are replaced by a count."""
    text, separator = beginning, ""
    omitted = 0
    for name in names:
        longer = text + separator + _quoted(name)
        if len(longer.encode()) <= len_max:
            text, separator = longer, " or "
        else:
            omitted += 1
    return f"{text}{separator}{omitted} more" if omitted else text


def _quoted(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)
