"""The errors of steps and output. All are permanent, because a replay would raise them again."""

from ._errors import PermanentError, TaskFailed


class _StepError(PermanentError):
    _verb = ""

    def __init__(self, step: str, type: str, message: str) -> None:
        super().__init__(step, type, message)
        self.step, self.type, self.message = step, type, message

    def __str__(self) -> str:
        return f'step "{self.step}" {self._verb}: {self.type}: {self.message}'


class StepFailed(_StepError):
    """A step has failed for good, which is recorded. `type` and `message` describe the error of its last try."""

    tries = 1
    traceback = ""
    _verb = "failed"


class StepRefused(_StepError):
    """Nothing was recorded, because of a limit, a missing permission, an unsuitable topic or a misuse. `type` says which."""

    _verb = "was refused"


class WaitTimeout(PermanentError, TimeoutError):
    """No signal has arrived within the timeout of a wait that has no default."""

    step = ""


class ChildFailed(TaskFailed, PermanentError):
    """A joined child has ended without a result. `step` is the name of its spawn."""

    step = ""


class OutputTooLarge(PermanentError):
    """A chunk or the task's whole output exceeds its limit. The task may catch this and continue."""
