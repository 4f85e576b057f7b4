"""What can go wrong. A time limit that is reached is Python's own `TimeoutError`."""


class DanubeError(Exception):
    """Any of these."""

    # The gRPC status code of the call that has failed, or 0 if it got none.
    _code = 0


class Refused(DanubeError):
    """The broker said no, and why; the same call would be refused again."""

    reason: str | None = None
    """The stable code of the cause, such as `message_too_large`. None means the same as `other`."""

    def __init__(self, *args: object, reason: str | None = None) -> None:
        super().__init__(*args)
        if reason is not None:
            self.reason = reason


class LeaseLost(DanubeError):
    """The task is this worker's no more."""


class NoResponder(DanubeError):
    """Nobody receives from the topic, so the request was not published."""


class ResponderLost(DanubeError):
    """Whoever had the request did not reply. It may still run."""


class RequestFailed(DanubeError):
    """The worker raised an exception; this has its words."""


class PermanentError(DanubeError):
    """Raised by a handler to fail its task without a retry."""


class InvalidPayload(PermanentError):
    """A payload does not match its schema, its content type or the requested type."""


class TaskFailed(DanubeError):
    """The task ended without a result. `type`, `message` and `traceback` describe the error of its last attempt, or why it
    ended without one."""

    duplicate_of: str | None = None
    """The id of the task that runs instead of a duplicate."""

    def __init__(self, text: str, task: str = "", state: str = "", type: str = "", message: str = "", traceback: str = "") -> None:
        super().__init__(text)
        self.task, self.state, self.type, self.message, self.traceback = task, state, type, message, traceback
        if traceback:
            self.add_note(f"In the worker:\n{traceback.rstrip()}")


class ResultExpired(DanubeError):
    """The task has finished, and its result is no longer kept."""


def with_code(error: DanubeError, code: int) -> DanubeError:
    error._code = code
    return error


class Away(DanubeError):
    """No broker serves it at the moment. The package tries again by itself."""
