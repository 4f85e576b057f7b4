"""Makes one try to publish a batch, and records the answers in its `Progress`."""

import asyncio
from collections.abc import Sequence
from typing import Any, NamedTuple

from .._errors import Away, DanubeError, Refused
from .._messaging.backend import Backend
from .._messaging.cache import Cache
from .._messaging.encoding import NeedsOlderVersions, TopicSchema, mark_if_unencoded
from .._messaging.names import START_TASK
from .._messaging.publisher import MESSAGE_LEN_MAX
from .._messaging.registry import SCHEMA_REFRESH_S
from .._task_name import Naming
from .._transport.io import in_thread
from .._values.schema import Schema
from .._values.versions import SchemaChoice
from .._wire import Message
from ._messages import Outgoing, due_s, message_of, stamp_error
from ._principal import principal_of
from ._progress import REFUSING, Answer, Failure, Progress, requests_of
from ._row_error import with_reason
from ._store import Row, Stored
from ._store_thread import StoreThread
from ._table import TICKET_ATTRIBUTE
from ._versions import choice_of

_PUBLISH = "/danube.queue.v1.Queues/Publish"
# Each number is stored with its row, and a repeat lacks the rows that were deleted meanwhile.
_PUBLISH_OPTIONS = {"must_store": True, "compares_by_number": True}
_CALL_S = 20.0
_UNAUTHENTICATED = 16
# How long a topic's schema is used without a lookup, in seconds, and for how many topics.
_SCHEMA_S = 10.0
_SCHEMAS_CACHED = 4_096

# The result of a schema lookup: the schema, an error message if the subject cannot be used, or None for no schema.
Found = Schema | str | None
Choices = dict[SchemaChoice, Found]


class _Pin(NamedTuple):
    """The schema that is stored in a row, and whether the row has asked for a version."""

    schema_id: int | None
    version: int | None
    is_chosen: bool


class Sender:
    def __init__(self, backend: Backend, thread: StoreThread) -> None:
        self._backend, self._thread = backend, thread
        self._schemas: Cache[tuple[str, SchemaChoice], Found] = Cache(_SCHEMAS_CACHED, _SCHEMA_S)
        # The topics for which a warning of bytes that do not match was logged recently.
        self._warned: Cache[str, None] = Cache(_SCHEMAS_CACHED, SCHEMA_REFRESH_S)
        backend.registry.raised_codes.add(_UNAUTHENTICATED)

    async def principal(self) -> str:
        return principal_of(await self._backend.cluster.token.get())

    async def send(self, progress: Progress, rows: list[Row], choices: Choices) -> None:
        """Makes one try to publish a batch. `choices` has its schemas, which the first try fills in for later ones."""
        try:
            messages = await self._prepare(progress, rows, choices)
        except Refused as error:
            if error._code != _UNAUTHENTICATED:
                raise
            # The broker has rejected the token. The rows wait for a valid one, as they do when a publish fails authentication.
            progress.obstacle = str(error)
            return
        named = {sequence for sequence, each in messages.items() if each.naming}
        for request in requests_of(messages, alone=named, firsts={part.first for part in progress.stamp.parts()}):
            if progress.needs(request):
                message, naming = messages[request[0]]
                if naming:
                    await self._start(progress, request[0], message, naming)
                else:
                    await self._publish(progress, request, [messages[sequence].message for sequence in request])
                if progress.needs(request):
                    break
        if progress.refused:
            await self._recheck_schemas(progress, choices)

    async def _prepare(self, progress: Progress, rows: list[Row], choices: Choices) -> dict[int, Outgoing]:
        """Chooses the rows' schema versions, stores them in the table, and returns the messages by sequence number."""
        topic = progress.stamp.topic
        unpinned: dict[SchemaChoice, list[int]] = {}
        for row in rows:
            if row.schema_id is None and (choice := choice_of(row)) not in choices:
                unpinned.setdefault(choice, []).append(row.sequence)
        found = {choice: await self._choose(topic, choice) for choice in unpinned}
        if pins := {choice: schema for choice, schema in found.items() if isinstance(schema, Schema)}:
            store = self._thread.store
            for choice, schema in pins.items():
                await self._thread.call(store.pin_schema, progress.stamp, unpinned[choice], schema.id, schema.version)
            # The rows are read again, because another relay may have stored its schema version in them first.
            [rows] = await self._thread.call(store.read, [progress.stamp], MESSAGE_LEN_MAX)
        choices.update(found)
        progress.keep_only(row.sequence for row in rows)
        return await self._messages(progress, rows, choices)

    async def _messages(self, progress: Progress, rows: list[Row], choices: Choices) -> dict[int, Outgoing]:
        """Returns the rows' messages by sequence number, and refuses the rows that cannot be turned into one."""
        topic = progress.stamp.topic
        errors = {row.sequence: error for row in rows if (error := stamp_error(row))}
        rows = [row for row in rows if row.sequence not in errors]
        pinned = {pin: await self._setting_of(topic, pin) for pin in {_pin_of(row) for row in rows if row.schema_id is not None}}
        messages: dict[int, Outgoing] = {}

        def encode(rows: list[Row]) -> list[Row]:
            """Returns the rows whose mismatch only the older versions of their schema can explain."""
            unexplained = []
            for row in rows:
                try:
                    if isinstance(reason := choices.get(choice_of(row)), str):
                        raise ValueError(reason)
                    messages[row.sequence] = message_of(topic, row, pinned[_pin_of(row)] if row.schema_id is not None else None)
                except NeedsOlderVersions:
                    unexplained.append(row)
                except (ValueError, TypeError, OverflowError, RecursionError, DanubeError) as error:
                    errors[row.sequence] = _text_of(error)
            return unexplained

        if not pinned:
            encode(rows)
        # Schema validation runs off the I/O thread, where it could delay the leases of a worker in this process.
        elif unexplained := await in_thread(lambda: encode(rows)):
            for pin in set(map(_pin_of, unexplained)):
                async with asyncio.timeout(_CALL_S):
                    pinned[pin].older = await self._backend.registry.older_than(pinned[pin].schema)
            await in_thread(lambda: encode(unexplained))
            messages = dict(sorted(messages.items()))
        if self._backend.registry.is_told(topic):
            for each in messages.values():
                mark_if_unencoded(each.message)
        if not self._warned.get(topic) and any(setting.has_warned_of_bytes for setting in pinned.values()):
            self._warned.put(topic, None)
        for sequence, error in errors.items():
            progress.refuse(sequence, error)
        return messages

    async def _setting_of(self, topic: str, pin: _Pin) -> TopicSchema:
        async with asyncio.timeout(_CALL_S):
            schema = await self._backend.registry.of_message(Message(schema_id=pin.schema_id, schema_version=pin.version))
        has_warned = self._warned.get(topic) is not None
        return TopicSchema(schema, is_enforced=True, older=() if pin.is_chosen else None, has_warned_of_bytes=has_warned)

    async def _publish(self, progress: Progress, request: Sequence[int], messages: list[Any]) -> None:
        stamp = progress.stamp
        fields = {"topic": stamp.topic, "messages": messages, "producer": stamp.producer_of(request[0]), "sequence": request[0]}
        answers: list[Answer] = [Failure(0, "the broker has not answered")] * len(request)
        try:
            results = (await self._backend.cluster.call_once(_PUBLISH, _CALL_S, {**fields, **_PUBLISH_OPTIONS})).results
            answers = [_answer_of(result, message) for result, message in zip(results, messages, strict=True)]
        except DanubeError as error:
            answers = [Failure(error._code, _text_of(error))] * len(request)
        finally:
            # The outcome is recorded even after a cancellation, because the broker may have stored the request.
            progress.record(request, answers)

    async def _start(self, progress: Progress, sequence: int, message: Any, naming: Naming) -> None:
        """Starts the task of a row with a task name.

        That name and the row's UUID deduplicate it, so no sequence number is sent.
        """
        fields = {"topic": progress.stamp.topic, "task_name": naming.name, "restart": naming.restart, "message": message}
        fields["request_id"] = message.attributes[TICKET_ATTRIBUTE]
        answer: Answer = Failure(0, "the broker has not answered")
        try:
            started = await self._backend.cluster.call_once(START_TASK, _CALL_S, fields)
            answer = Stored(started.task, due_s(message.attributes))
        except DanubeError as error:
            answer = Failure(error._code, _text_of(error))
        finally:
            progress.record([sequence], [answer])

    async def _choose(self, topic: str, choice: SchemaChoice) -> Found:
        if not topic.startswith("/"):
            return None
        if cached := self._schemas.get((topic, choice)):
            return cached.value
        cluster = self._backend.cluster
        try:
            async with asyncio.timeout(_CALL_S):
                setting = await self._backend.registry.of_topic(topic, choice)
        except TimeoutError:
            raise cluster.trouble or Away("the lookup of the schema has no answer") from None
        except Refused as error:
            if error._code not in REFUSING:
                raise
            return f"cannot use the schema subject {choice.subject!r}: {error}" if choice.subject else str(error)
        # As with `Client.submit`, a queue that does not enforce its schema gets JSON.
        return self._schemas.put((topic, choice), setting.schema if setting and setting.is_enforced else None)

    async def _recheck_schemas(self, progress: Progress, choices: Choices) -> None:
        """Gives refused rows another chance if a cached schema was outdated."""
        topic = progress.stamp.topic
        for choice, used in choices.items():
            if self._schemas.remove((topic, choice)) and _version_of(await self._choose(topic, choice)) != _version_of(used):
                progress.reconsider()


def _pin_of(row: Row) -> _Pin:
    return _Pin(row.schema_id, row.schema_version, choice_of(row).version is not None)


def _version_of(found: Found) -> tuple[int, int] | None:
    return (found.id, found.version) if isinstance(found, Schema) else None


def _text_of(error: Exception) -> str:
    return with_reason(str(error), error.reason if isinstance(error, Refused) else None)


def _answer_of(result: Any, message: Any) -> Answer:
    if result.HasField("id"):
        return Stored(f"{result.id.topic}@{result.id.offset}", due_s(message.attributes))
    return Failure(result.code, with_reason(result.error, result.reason_code))
