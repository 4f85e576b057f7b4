"""Submits a task as a row in the application's transaction, and finds the id that the broker has given it."""

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, NoReturn, Unpack, cast, overload
from uuid import UUID

from .._errors import DanubeError, Refused, ResultExpired
from .._message import Options, topic_name
from .._messaging.sending import sending
from .._messaging.signatures import D
from .._queue import Data, Target, resolve
from .._task_name import SubmitOptions
from ._connections import Found, adapter_of, async_adapter_of, is_missing_table
from ._row import NewRow, checked_ticket, new_row
from ._row_error import stored_reason


@overload
def submit(connection: object, topic: str, data: Any = None, *, track: bool = False, **options: Unpack[SubmitOptions]) -> str: ...
@overload
def submit(
    connection: object, topic: Target[D, object], data: Data[D], *, track: bool = False, **options: Unpack[SubmitOptions]
) -> str: ...
@overload
def submit(connection: object, topic: Target[None, object], *, track: bool = False, **options: Unpack[SubmitOptions]) -> str: ...
def submit(connection: object, topic: Any, data: Any = None, *, track: bool = False, **options: Unpack[SubmitOptions]) -> str:
    """Inserts a task in the connection's transaction, and returns its ticket, a UUID. A relay publishes it after the commit.

    It takes what `Client.submit` takes, and never commits. A bad task raises before the insert, so the transaction stays usable.
    With `track`, `task_id` finds the task by its ticket. With `task_name`, the name addresses the task once it is relayed.
    """
    adapter = adapter_of(connection)

    async def insert(row: NewRow) -> None:
        adapter.insert(row)

    # The coroutine never suspends, so it needs no event loop. `block` is avoided, since it sets a thread-local flag that
    # greenlets would share.
    try:
        cast(Coroutine[Any, Any, str], _submit(insert, topic, data, options, track)).send(None)
    except StopIteration as end:
        ticket: str = end.value
        return ticket
    raise AssertionError("a blocking insert was suspended")


@overload
async def asubmit(
    connection: object, topic: str, data: Any = None, *, track: bool = False, **options: Unpack[SubmitOptions]
) -> str: ...
@overload
async def asubmit(
    connection: object, topic: Target[D, object], data: Data[D], *, track: bool = False, **options: Unpack[SubmitOptions]
) -> str: ...
@overload
async def asubmit(
    connection: object, topic: Target[None, object], *, track: bool = False, **options: Unpack[SubmitOptions]
) -> str: ...
async def asubmit(
    connection: object, topic: Any, data: Any = None, *, track: bool = False, **options: Unpack[SubmitOptions]
) -> str:
    """Does what `submit` does, on an asynchronous connection or session."""
    return await _submit(async_adapter_of(connection).insert, topic, data, options, track)


def _submit(insert: Callable[[NewRow], Awaitable[None]], target: Any, data: Any, options: Options, track: bool) -> Awaitable[str]:
    topic = topic_name(resolve(target, data, options)[0])

    async def send(final: Options) -> str:
        row = new_row(topic, data, final, track)
        try:
            await insert(row)
        except Exception as error:
            _raise_explained(error)
        return row.ticket

    return sending("submit", topic, data, options, send, may_grow=False)


def task_id(connection: object, ticket: str | UUID) -> str | None:
    """Returns the id of a task that was submitted with `track`, or None while its row waits for the relay.

    Raises `Refused` with the reason while its row is refused, and `ResultExpired` for a ticket without a row.
    """
    adapter = adapter_of(connection)
    try:
        found = adapter.find(checked_ticket(ticket))
    except Exception as error:
        _raise_explained(error)
    return _task_of(ticket, found)


async def atask_id(connection: object, ticket: str | UUID) -> str | None:
    """Does what `task_id` does, on an asynchronous connection or session."""
    adapter = async_adapter_of(connection)
    try:
        found = await adapter.find(checked_ticket(ticket))
    except Exception as error:
        _raise_explained(error)
    return _task_of(ticket, found)


def _task_of(ticket: str | UUID, found: Found) -> str | None:
    if found is None:
        raise ResultExpired(
            f"the outbox has no tracked row for ticket {ticket}: it has expired, is not committed, or lacks `track`"
        )
    task: str | None = found[0]
    error = found[1]
    if error is not None:
        message = f"the task with ticket {ticket} was refused, and the relay will try it again: {error}"
        raise Refused(message, reason=stored_reason(error))
    return task


def _raise_explained(error: Exception) -> NoReturn:
    """Explains a missing table. Other driver errors are raised unchanged, since applications retry transactions by them."""
    if is_missing_table(error):
        raise DanubeError(
            "the table danube_outbox does not exist in this database or its search path; create it with the output of "
            "`danube-tasks outbox schema`, or in Django with `manage.py migrate`"
        ) from error
    raise error
