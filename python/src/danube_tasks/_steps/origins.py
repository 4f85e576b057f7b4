"""Remembers which call has raised which error, to name the one that ends an attempt."""

from typing import NamedTuple


class Origin(NamedTuple):
    tag: str
    name: str
    is_recorded: bool
    calls: int
    """The number of durable calls that the handler had begun when it got the error."""


class Origins:
    def __init__(self) -> None:
        # The errors are keyed by `id`, because an exception need not be hashable. Keeping the error keeps its id from being
        # reused.
        self._known: dict[int, tuple[BaseException, Origin]] = {}

    def add(self, error: BaseException, origin: Origin) -> None:
        self._known[id(error)] = (error, origin)

    def find(self, error: BaseException | None) -> Origin | None:
        """Returns the durable call that raised `error`.

        If there is none, searches the error's exception group members and causes, breadth first.
        """
        errors = [error]
        seen = set()
        for candidate in errors:
            if candidate is None or id(candidate) in seen:
                continue
            if known := self._known.get(id(candidate)):
                return known[1]
            seen.add(id(candidate))
            if isinstance(candidate, BaseExceptionGroup):
                errors += candidate.exceptions
            errors += [candidate.__cause__, candidate.__context__]
        return None

    def clear(self) -> None:
        """Frees the errors, whose tracebacks refer to the task's payload."""
        self._known.clear()
