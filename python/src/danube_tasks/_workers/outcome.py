"""Turns whatever leaves a handler into the outcome of its attempt."""

import itertools
import os
import traceback
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from types import TracebackType
from typing import Any, NamedTuple

from .._errors import PermanentError
from .._queue import check_arrival
from .._retry import Retry
from .._values.codec import REQUEST_FAILED, TOO_LARGE, UNENCODABLE, encode
from .._values.sizes import VALUE_LEN_MAX

_PERMANENT = "_danube_is_permanent"
_PACKAGE = os.path.dirname(os.path.dirname(__file__)) + os.sep
_LIBRARY = os.path.dirname(traceback.format_tb.__code__.co_filename)
# The directories of the code through which this package calls handlers and steps. Tracebacks skip their leading frames.
_CALLERS = (_PACKAGE, os.path.join(_LIBRARY, "asyncio", ""), os.path.join(_LIBRARY, "concurrent", ""))


class StepWait(NamedTuple):
    """What wakes a parked task: any signal after the log position `seen`, or `outcomes` finished children, unless that is 0."""

    seen: int
    outcomes: int


class Parked(BaseException):
    """Ends the handler of a task that is to wait. No `except Exception` stops it."""

    def __init__(
        self, reason: str, timeout_ms: int, default_answer: bytes, yes_or_no: bool = False, wait: StepWait | None = None
    ) -> None:
        super().__init__(reason)
        self.reason, self.timeout_ms, self.default_answer = reason, timeout_ms, default_answer
        self.yes_or_no, self._wait = yes_or_no, wait

    def __reduce__(self) -> tuple[Any, ...]:
        # By default an exception is rebuilt from its `args`, which hold only the reason.
        return type(self), (self.reason, self.timeout_ms, self.default_answer, self.yes_or_no, self._wait)


class Held(Parked):
    """Ends the handler of a workflow whose replay has diverged from its step log. The task tries again at growing intervals."""


class HeldOnError(Held):
    """Holds a task in place of its handler's error, which is the `__cause__`."""


@dataclass(slots=True)
class Success:
    payload: bytes
    content_type: str
    is_stored: bool
    entries: bytes = b""
    """The step log entries to store atomically with the ack, as a serialized `Settle`."""


@dataclass(frozen=True)
class Failure:
    type: str
    message: str
    traceback: str = ""
    is_permanent: bool = False
    delay_ms: int = 0
    """The time until the next attempt, or 0 for the queue's backoff."""
    is_retry: bool = False
    """Whether the handler raised nothing but `Retry`."""
    step: str = ""
    """The name of the step or other durable call that has raised the error."""

    @property
    def reason(self) -> str:
        return f"{self.type}: {self.message}"[:1024]


Outcome = Success | Failure | Parked
Review = Callable[[int, Failure, BaseException | None], Failure]
"""A hook that amends a failure. It gets the attempt's number, the failure, and the error, which is None for a timeout."""


def encodable(text: str) -> str:
    """Escapes lone surrogates, which UTF-8 cannot carry."""
    return text.encode(errors="backslashreplace").decode()


def of_return(value: Any, is_request: bool, store_result: bool, kind: Any = Any, len_max: int = VALUE_LEN_MAX) -> Outcome:
    is_stored = store_result and value is not None
    if not is_stored and not is_request:
        return Success(b"", "", is_stored=False)
    try:
        payload, content_type = encode(value)
        check_arrival(value, kind, {}, "result")
    except Exception as error:
        if is_request:
            raise
        # The work is done, so it is neither repeated nor dead-lettered. Only a caller that wants the result gets an error.
        return Success(f"its result cannot be encoded: {_text(error)}".encode(), UNENCODABLE, is_stored=True)
    success = Success(payload, content_type, is_stored)
    # A reply may be larger than a stored result.
    return success if is_request else _within_limit(success, len_max)


def of_reply(reply: Success | Failure, store_result: bool, len_max: int) -> Success:
    """Returns what is stored for a request. A failed request is acknowledged too, so its error takes the result's place."""
    if isinstance(reply, Success):
        return _within_limit(reply, len_max)
    error = {"type": reply.type, "message": reply.message, "traceback": reply.traceback}
    return Success(encode({"error": error})[0], REQUEST_FAILED, store_result)


def _within_limit(success: Success, len_max: int) -> Success:
    if len(success.payload) <= len_max:
        return success
    reason = f"its result has {len(success.payload)} bytes, and at most {len_max} are stored"
    return Success(f"{reason}; return a reference, or set store_result=False".encode(), TOO_LARGE, success.is_stored)


def mark_permanent(error: Exception) -> None:
    """Makes another library's error fail its task like a `PermanentError`, while a handler still catches it by its class."""
    vars(error)[_PERMANENT] = True


def _is_permanent(error: BaseException) -> bool:
    return isinstance(error, PermanentError) or _PERMANENT in vars(error)


def permanent_errors(error: BaseException) -> list[BaseException]:
    """Returns the error if it is permanent, or the permanent members of an exception group."""
    return list(filter(_is_permanent, _leaves(error)))


def of_exception(error: BaseException) -> Failure | Parked:
    """Returns the outcome of an attempt whose handler has raised `error`.

    An exception group parks the task only if it holds nothing but `Parked`, and is permanent if any of its errors is. The longest
    delay of its `Retry` errors applies, and any other error is reported in their place.
    """
    leaves = list(_leaves(error))
    errors = [leaf for leaf in leaves if not isinstance(leaf, Parked)]
    if not errors and isinstance(leaves[0], Parked):
        return leaves[0]
    unplanned = [leaf for leaf in errors if not isinstance(leaf, Retry)]
    cause = next((leaf for leaf in errors if _is_permanent(leaf)), (unplanned or errors)[0])
    delays = [leaf.delay for leaf in errors if isinstance(leaf, Retry) and leaf.delay is not None]
    delay_ms = max(1, round(1000 * max(delays))) if delays else 0
    try:
        trace = _formatted(error)
    except Exception:
        trace = "".join(traceback.format_tb(error.__traceback__))
    description = (type(cause).__name__, _text(cause), encodable(trace[-16_384:]))
    return Failure(*description, _is_permanent(cause), delay_ms, is_retry=not unplanned)


def _formatted(error: BaseException) -> str:
    """Formats a traceback from the application's first frame on. Omits this package's frames, unless there are no others."""
    whole = traceback.TracebackException.from_exception(error, compact=True)
    parts = [whole]
    for part in parts:
        parts += filter(None, (part.__cause__, part.__context__, *(part.exceptions or ())))
    if not all(frame.filename.startswith(_CALLERS) for part in parts for frame in part.stack):
        for part in parts:
            frames = itertools.dropwhile(lambda frame: frame.filename.startswith(_CALLERS), part.stack)
            part.stack[:] = [frame for frame in frames if not frame.filename.startswith(_PACKAGE)]
    return "".join(whole.format())


def application_frames(error: BaseException) -> TracebackType | None:
    """Returns an error's traceback from the application's first frame on, or all of it if it has none."""
    frames = error.__traceback__
    while frames and frames.tb_frame.f_code.co_filename.startswith(_CALLERS):
        frames = frames.tb_next
    return frames or error.__traceback__


def _leaves(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        for member in error.exceptions:
            yield from _leaves(member)
    else:
        yield error


def _text(error: BaseException) -> str:
    try:
        return encodable(str(error)[:4096])
    except BaseException:
        return "<str() of the exception failed>"
