"""Limits a warning to one for each name in a process."""

# Names may be computed, so all are forgotten at this number.
_REMEMBERED_MAX = 256

_reported: set[tuple[str, str]] = set()


def is_first(subject: str, name: str) -> bool:
    """Returns whether the warning about `subject` is due for this name, and notes that it is given."""
    if (subject, name) in _reported:
        return False
    if len(_reported) >= _REMEMBERED_MAX:
        _reported.clear()
    _reported.add((subject, name))
    return True
