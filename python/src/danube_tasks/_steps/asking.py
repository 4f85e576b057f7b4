"""Carries out `ctx.ask`: records the question, runs `notify`, and waits for the answer."""

import inspect
from collections.abc import Callable
from typing import Any

from .._step_errors import StepRefused
from .._transport.io import log
from .calls import NO_DEFAULT, Steps
from .fingerprint import fingerprint_of
from .function import call_step_function, fingerprint_for, policy_for
from .lost_options import CalledStep, called_step
from .park_reasons import warning_of_long_text
from .policy import StepPolicy
from .questions import NOTIFY_SUFFIX, TARGET, approval_in, check_question, new_question
from .targets import has_name

Notify = Callable[[str], object]


class Asking:
    """One call of `ctx.ask`. `defaults` has the step options of the workflow."""

    def __init__(self, task: str, steps: Steps, defaults: StepPolicy | None, name: str) -> None:
        self._task = task
        self._steps = steps
        self._defaults = defaults
        self._name = name

    async def ask(self, text: str, notify: Notify | None, timeout_ms: int | None, default: bool) -> bool:
        check_question(self._name, text)
        if default is not NO_DEFAULT and not isinstance(default, bool):
            raise TypeError(f"the default of a yes-or-no question must be True or False, not {default!r}")
        if notify is not None:
            _check_notify(notify)
        if not self._steps.is_workflow:
            raise StepRefused(self._name, "Invalid", "`ask` needs a workflow; use @workflow instead of @worker")
        if notify is not None and not self._steps.is_dry_run:
            self._steps.repeated_questions.add(self._name, text, notify)
        signal = await self._record(text)
        if notify is not None:
            await self._notify(notify, signal)
        return await self._await_answer(signal, timeout_ms, default)

    async def _record(self, text: str) -> str:
        async def make() -> Any:
            if warning := warning_of_long_text(self._name, text):
                log.warning("%s", warning)
            return new_question(text)

        fingerprint = fingerprint_of([text], target=TARGET)
        value = await self._steps.functions.step(
            self._name, Any, make, fingerprint, StepPolicy(), has_named_function=lambda: True
        )
        with self._steps.log.lock:
            return self._steps.path.questions.open(self._name, value, text)

    async def _notify(self, notify: Notify, signal: str) -> None:
        name = self._name + NOTIFY_SUFFIX
        policy = policy_for(notify, self._defaults)

        async def call() -> None:
            token = called_step.set(CalledStep(name, notify, policy))
            try:
                await call_step_function(notify, (signal,), {})
            finally:
                called_step.reset(token)

        # The signal is left out of the fingerprint, because a retry that asks again has another.
        fingerprint = fingerprint_for(notify, (), {})
        await self._steps.functions.step(name, Any, call, fingerprint, policy, has_named_function=lambda: has_name(notify))

    async def _await_answer(self, signal: str, timeout_ms: int | None, default: bool) -> bool:
        name = f"{self._name}/{signal}"
        answer = await self._steps.wait([signal], timeout_ms, Any, default is not NO_DEFAULT, name)
        if answer is None:
            return default
        is_approved = approval_in(answer.value)
        if is_approved is None and not self._steps.is_dry_run:
            log.warning('task %s rejects "%s", because its answer is neither yes nor no', self._task, self._name)
        return bool(is_approved)


def _check_notify(notify: Notify) -> None:
    usage = "`notify` is a function that takes the name of the signal"
    if not callable(notify):
        if inspect.iscoroutine(notify):
            notify.close()
        raise TypeError(f"{usage}, not a {type(notify).__name__}")
    try:
        inspect.signature(notify, follow_wrapped=False).bind("")
    except TypeError as error:
        raise TypeError(f"{usage}: {error}") from None
    except ValueError:
        # Some built-in functions have no signature.
        pass
