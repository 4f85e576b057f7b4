"""Decides whether and when a step is tried again."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from .._message import whole
from .._values.duration import Duration, millis
from .._workers.outcome import Failure

# The default retries and backoff of a step, which are the same as for the attempts of a task queue.
_RETRIES = 5
_BACKOFF_MS = 1_000
_BACKOFF_CAP_MS = 60_000
_BACKOFF_CAP_FACTOR = 16


@dataclass(frozen=True, slots=True)
class StepPolicy:
    """The retries, backoff and timeout of a step. None stands for an option that was not given."""

    retries: int | None = None
    backoff_ms: int | None = None
    timeout_ms: int | None = None
    is_strict: bool = False
    names: tuple[str, ...] = field(default=(), compare=False)
    """The step names that were found in a workflow's source. Only the workflow's default policy has them."""
    handler: Callable[..., Any] | None = field(default=None, compare=False)
    """The workflow's function. Only its default policy has it."""
    holds_on_error: bool = False
    """Whether the workflow has `on_error="hold"`. Only its default policy says so."""

    def over(self, defaults: "StepPolicy | None") -> "StepPolicy":
        if defaults is None:
            return self
        return StepPolicy(
            defaults.retries if self.retries is None else self.retries,
            defaults.backoff_ms if self.backoff_ms is None else self.backoff_ms,
            defaults.timeout_ms if self.timeout_ms is None else self.timeout_ms,
            self.is_strict or defaults.is_strict,
        )

    def delay_ms(self, tries: int, failure: Failure) -> int | None:
        """Returns the delay before a step's next try after `tries` failures, or None if the step is not retried."""
        if failure.is_permanent or tries > (_RETRIES if self.retries is None else self.retries):
            return None
        first = _BACKOFF_MS if self.backoff_ms is None else self.backoff_ms
        return failure.delay_ms or min(first << (tries - 1), max(_BACKOFF_CAP_MS, _BACKOFF_CAP_FACTOR * first))


def policy_of(retries: int | None, backoff: Duration | None, timeout: Duration | None, strict: bool = False) -> StepPolicy:
    """Raises `ValueError` for an option that is out of range."""
    if not isinstance(strict, bool):
        raise TypeError(f"strict is {strict!r}; give True or False")
    retries = whole(retries)
    if retries is not None and (type(retries) is not int or not 0 <= retries < 1 << 32):
        raise ValueError(f"retries is {retries!r}; it counts repeats, so it is a whole number from 0")
    for name, duration in (("backoff", backoff), ("timeout", timeout)):
        if duration is not None and millis(duration) == 0 and (name == "timeout" or str(duration).startswith("-")):
            raise ValueError(f"{name} is {duration!r}; give a positive duration, or None")
    backoff_ms = None if backoff is None else millis(backoff)
    timeout_ms = None if timeout is None else millis(timeout)
    return StepPolicy(retries, backoff_ms, timeout_ms, strict)
