"""The decorator that gives a step's function its own retries and time limit."""

import functools
import inspect
from collections.abc import Callable
from typing import Any, ParamSpec, TypeVar

from ._steps.function import DECLARED, Declared
from ._steps.lost_options import check_options_apply
from ._steps.policy import policy_of
from ._values.duration import Duration

P = ParamSpec("P")
R = TypeVar("R")


def step(
    *, retries: int | None = None, backoff: Duration | None = None, timeout: Duration | None = None, strict: bool = False
) -> Callable[[Callable[P, R]], Callable[P, R]]:
    """Sets how `ctx.step` tries a function. An option that is left out is the workflow's. A direct call is not affected.

    A call from inside another step, as in `lambda: charge(order)`, has that step's options, and logs a warning.
    It is refused if that would lose `strict`.
    For one call only, write `ctx.step("charge", step(retries=0)(charge), order)`.

    Args:
        retries: The number of further tries after the first.
        backoff: The delay before the second try, which then doubles. It holds no worker.
        timeout: The time after which a try fails. An `async def` is cancelled then, but a `def` cannot be stopped.
        strict: For a workflow's step that must not be repeated, such as a payment. It is recorded before each try, an
            interruption uses one of its tries, and the task is held unless each replay reaches it with the same arguments.
            Calls with one name must differ in data, such as an id, and not only in an object or a captured variable.
    """
    policy = policy_of(retries, backoff, timeout, strict)

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        if not callable(function):
            raise TypeError(f"@step takes a function, not a {type(function).__name__}")
        declared = Declared(function, policy)

        def call(*arguments: Any, **named: Any) -> Any:
            check_options_apply(declared)
            return function(*arguments, **named)

        async def call_async(*arguments: Any, **named: Any) -> Any:
            check_options_apply(declared)
            return await function(*arguments, **named)

        wrapper = functools.wraps(function)(call_async if inspect.iscoroutinefunction(function) else call)
        setattr(wrapper, DECLARED, declared)
        return wrapper

    return decorate
