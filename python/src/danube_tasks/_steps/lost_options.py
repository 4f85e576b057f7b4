"""Detects that a function with `@step` options runs inside another step, whose options apply instead."""

from collections.abc import Callable
from contextvars import ContextVar
from functools import lru_cache, partial
from typing import Any, NamedTuple

from .._step_errors import StepRefused
from .._transport.io import log
from .function import DECLARED, Declared
from .policy import StepPolicy

_ADVICE = "pass it and then its arguments: ctx.step(name, f, x)"


class CalledStep(NamedTuple):
    name: str
    function: Callable[..., Any]
    policy: StepPolicy | None


# The step whose function is running.
called_step: ContextVar[CalledStep | None] = ContextVar("danube_called_step", default=None)


def check_options_apply(declared: Declared) -> None:
    """Call it before a function that `@step` has decorated runs. Raises `StepRefused` if that would lose `strict`."""
    step = called_step.get()
    if not step or _leads_to(step.function, declared):
        return
    function = getattr(declared.function, "__name__", "a function")
    applied = StepPolicy().over(step.policy)
    if declared.policy.is_strict and not applied.is_strict:
        raise StepRefused(step.name, "Invalid", f"it calls the strict `{function}` indirectly, and could repeat it; {_ADVICE}")
    if declared.policy.over(step.policy) != applied:
        _warn(step.name, function)


def _leads_to(function: Any, declared: Declared) -> bool:
    """Returns whether `policy_for` has taken the declared options into account."""
    if isinstance(found := getattr(function, "__dict__", {}).get(DECLARED), Declared):
        return found is declared or _leads_to(found.function, declared)
    return isinstance(function, partial) and _leads_to(function.func, declared)


@lru_cache(maxsize=256)
def _warn(step: str, function: str) -> None:
    log.warning('step "%s" calls `%s` indirectly, so its `@step` options do not apply; %s', step, function, _ADVICE)
