"""Parses durations and rates, in the forms of the command line."""

import math
import re
from contextlib import suppress
from datetime import date, timedelta
from fractions import Fraction
from functools import lru_cache

Duration = float | timedelta | str

_UNITS = {
    name: milliseconds
    for names, milliseconds in (
        ("ms msec msecs millis millisecond milliseconds", 1),
        ("s sec secs second seconds", 1_000),
        ("m min mins minute minutes", 60_000),
        ("h hr hrs hour hours", 3_600_000),
        ("d day days", 86_400_000),
        ("w wk wks week weeks", 604_800_000),
    )
    for name in names.split()
}
_NUMBER = r"(?:[0-9]+(?:\.[0-9]+)?|\.[0-9]+)"
_TERM = rf"({_NUMBER})\s*([a-z]+)[\s,]*"
_ISO = rf"p(?:{_NUMBER}[wd])*(?:t(?:{_NUMBER}[hms])+)?"


def millis(duration: Duration) -> int:
    """Returns whole milliseconds, rounded up. A negative number, such as the time until a past deadline, counts as 0."""
    if isinstance(duration, str):
        return _parse(duration)
    value = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(value, date):
        raise TypeError(f"{duration!r} is a time, not a duration; subtract the current time from it")
    if not math.isfinite(value):
        raise ValueError(f"{duration!r} is not a duration")
    return max(0, math.ceil(1000 * value))


def seconds(duration: Duration) -> float:
    return millis(duration) / 1000


def stored_rate(given: object) -> str:
    """Rewrites a rate such as `10/min` in the form that messages carry. Other text is left for the broker to judge."""
    text = str(given).strip()
    parts = re.fullmatch(rf"({_NUMBER})\s*(?:/|\sper\s)\s*(.*[a-z])", text, re.IGNORECASE)
    if parts and not re.fullmatch(r"[0-9]+/[0-9]*(ms|[smhd])", text):
        count, period = Fraction(parts[1]), parts[2]
        with suppress(ValueError):
            return f"{count.numerator}/{count.denominator * _parse('1' + period if period.isalpha() else period)}ms"
    return text


# The results are cached, because a replay parses the timeout of each earlier wait again.
@lru_cache(maxsize=256)
def _parse(given: str) -> int:
    text = given.strip().lower()
    if re.fullmatch(rf"{_NUMBER}\s*M", given.strip()):
        raise ValueError(f"{given!r} is ambiguous: `M` could be minutes or months; write `min`, or give days")
    if re.fullmatch(_NUMBER, text):
        text += "s"
    elif re.fullmatch(_ISO, text):
        text = text[1:].replace("t", "")
    terms = re.findall(_TERM, text)
    if re.fullmatch(f"(?:{_TERM})+", text) and all(unit in _UNITS for _, unit in terms):
        return math.ceil(sum(Fraction(number) * _UNITS[unit] for number, unit in terms))
    if re.search(r"[0-9]\s*(mo|y)|^p[^t]*m", text):
        raise ValueError(f"{given!r} is ambiguous: months and years vary in length; give days or weeks")
    raise ValueError(f"{given!r} is not a duration; write for example 30s, 5 min, 1h30m, 1.5h, 2w or PT30S")
