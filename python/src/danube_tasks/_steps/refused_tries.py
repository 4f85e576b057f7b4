"""Describes a try whose function has raised `StepRefused`, under `on_error="hold"`. It does no I/O.

A recorded failure would outlast the deploy that fixes the step, and with no record each recheck would repeat the function's
effects. The refusal is therefore a `try` entry, which a replay raises again while the step has the same fingerprint.
"""

import json
from typing import Any

from .._step_errors import StepRefused
from .._workers.outcome import Failure
from .entries import json_step


def refused_try(name: str, number: int, error: StepRefused, failure: Failure) -> Any:
    value = {"type": failure.type, "message": failure.message, "traceback": failure.traceback, "try": number, "ms": 0}
    refusal = {"step": error.step, "type": error.type, "message": error.message}
    return json_step("try", name, {**value, "refusal": refusal})


def refusal_in(last_try: Any, fingerprint: str) -> StepRefused | None:
    """Returns the error to raise in place of the next try of a step, which now has this fingerprint."""
    if last_try.fingerprint == fingerprint and (refusal := json.loads(last_try.value).get("refusal")):
        return StepRefused(refusal["step"], refusal["type"], refusal["message"])
    return None
