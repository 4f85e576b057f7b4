"""Reads a worker's unfinished tasks from the broker. At most one page of tasks and one long step log are in memory."""

from collections.abc import AsyncIterator
from typing import Any, NamedTuple

from .._client import Client
from .._errors import DanubeError, Refused
from .._messaging.reading import ReaderSchemas
from .._transport.io import on_io
from .._values.schema import Schema
from .._worker import Worker

# The gRPC status for a missing queue or subscription.
_NOT_FOUND = 5


class NewQueue(Exception):
    """The worker's queue or subscription does not exist yet, so it has no task to replay."""


class Unfinished(NamedTuple):
    exported: Any
    """The task, as an `ExportedTask` message."""
    entries: list[Any]
    """The task's whole step log."""
    now: int
    schema: Schema | None


async def batches(client: Client, worker: Worker, size: int) -> AsyncIterator[list[Unfinished]]:
    """Yields up to `size` tasks at a time. A task whose log has not fitted into its page comes alone.

    Raises `NewQueue` before the first deploy of the worker.
    """
    schemas = ReaderSchemas(worker.reader_version)
    async for page in _worker_pages(client, worker):
        batch: list[Unfinished] = []
        for exported in page.tasks:
            task = Unfinished(exported, list(exported.entries), page.now, await _schema(client, schemas, exported.message))
            if len(task.entries) >= exported.len:
                batch.append(task)
            elif whole := await _with_whole_log(client, worker, task):
                yield [whole]
            if len(batch) == size:
                yield batch
                batch = []
        if batch:
            yield batch


async def _worker_pages(client: Client, worker: Worker) -> AsyncIterator[Any]:
    has_begun = False
    try:
        async for page in _pages(client, worker.topic, worker.subscription):
            has_begun = True
            yield page
    except Refused as refusal:
        if refusal._code == _NOT_FOUND and not has_begun and await _is_unused(client, worker.topic):
            raise NewQueue from None
        raise


async def _is_unused(client: Client, topic: str) -> bool:
    """Returns whether a queue is missing, or has no unfinished task with a step log in any subscription.

    If it has one, the deploy may have renamed the subscription, and would then run that task again from the start.
    """
    try:
        async for page in _pages(client, topic, subscription=""):
            if page.tasks:
                return False
    except Refused as refusal:
        # For a pattern, the broker gives the same answer if the caller may read none of its queues.
        return refusal._code == _NOT_FOUND and "*" not in topic
    return True


async def _pages(client: Client, topic: str, subscription: str) -> AsyncIterator[Any]:
    after = ""
    while True:
        page = await client._call("ExportTasks", topic=topic, subscription=subscription, after=after)
        yield page
        if not (after := page.next):
            return


async def _with_whole_log(client: Client, worker: Worker, task: Unfinished) -> Unfinished | None:
    """Returns the task with the rest of its step log fetched, or None if it has finished meanwhile and its log is gone."""
    while True:
        page = await client._call("ReadSteps", task=task.exported.id, subscription=worker.subscription, after=len(task.entries))
        if page.is_expired:
            return None
        if not page.entries:
            raise DanubeError(f"the step log of task {task.exported.id} has changed while it was read; check again")
        task.entries.extend(page.entries)
        if len(task.entries) >= page.len:
            return task._replace(now=page.now)


async def _schema(client: Client, schemas: ReaderSchemas, message: Any) -> Schema | None:
    if not message.HasField("schema_id"):
        return None
    return await client._within("GetSchema", on_io(schemas.of_message(client._backend().registry, message), client._timeout_s))
