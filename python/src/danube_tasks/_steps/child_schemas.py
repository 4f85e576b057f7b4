"""Applies the schemas of their queues to the child tasks and the successor of one delivery."""

from functools import lru_cache
from typing import Any

from .._errors import Refused
from .._messaging.encoding import NeedsOlderVersions, TaskSchema, TopicSchema
from .._messaging.registry import CACHED_MAX, Lookup
from .._transport.io import log, on_io
from .._values.schema import Schema
from .._values.versions import NO_CHOICE, SchemaChoice
from .store import StepStore


class Encoder:
    """Encodes the messages of one call. A mismatch suggests an older version by the name of the `option`."""

    def __init__(self, store: StepStore, topic: str, choice: SchemaChoice, found: TaskSchema, option: str) -> None:
        self._store = store
        self._topic = topic
        self._choice = choice
        self._found = found
        self._option = option

    async def encode(self, message: Any, data: Any) -> None:
        try:
            self._found.apply(self._topic, message, data, self._option)
        except (Refused, NeedsOlderVersions):
            # The schema may have changed since it was cached.
            self._found = await on_io(self._store.schema(self._topic, self._choice, Lookup.WITH_OLDER))
            self._found.apply(self._topic, message, data, self._option)


class ChildSchemas:
    def __init__(self, store: StepStore) -> None:
        self._store = store
        # The enforced version that the first lookup of this delivery has found, by topic and choice.
        self._first_found: dict[str, dict[SchemaChoice, tuple[int, int] | None]] = {}

    async def for_children(self, topic: str, choice: SchemaChoice, lookup: Lookup) -> Encoder:
        found = await on_io(self._store.schema(topic, choice, lookup))
        if lookup is Lookup.FRESH:
            found = _for_ack(found)
        self._first_found.setdefault(topic, {}).setdefault(choice, _enforced_version(found))
        return Encoder(self._store, topic, choice, found, "schema_version")

    async def for_successor(self, topic: str, of_task: Schema | None) -> Encoder:
        """The successor's data has the handler's type, so it is encoded by the version that the handler reads, if any."""
        choice, reader = NO_CHOICE, of_task.reader if of_task else None
        if of_task and reader and reader.version < of_task.version:
            _warn_of_older_successor(topic, reader.subject, of_task.version, reader.version)
        found = await on_io(self._store.schema(topic, choice, Lookup.FRESH))
        setting = found.setting
        if reader and setting and setting.is_enforced and setting.schema.id == reader.id:
            choice = SchemaChoice(reader.subject, reader.version)
            found = TaskSchema(TopicSchema(reader, is_enforced=True))
        return Encoder(self._store, topic, choice, _for_ack(found), "reader_version")

    async def were_outdated(self, topic: str) -> bool:
        """Looks a topic's schemas up again, and returns whether children of this delivery may have used other ones."""
        has_changed = False
        for choice, first in list(self._first_found.get(topic, {}).items()):
            has_changed |= _enforced_version(await on_io(self._store.schema(topic, choice, Lookup.FRESH))) != first
        return has_changed


@lru_cache(CACHED_MAX)
def _warn_of_older_successor(topic: str, subject: str, written: int, read: int) -> None:
    """Warns once for each combination."""
    problem = f"a task of {topic} has version {written} of schema `{subject}`, but its successor is written as version {read}"
    log.warning("%s, and loses the newer fields; to keep them, run the workflow with `reader_version=%d`", problem, written)


def _for_ack(found: TaskSchema) -> TaskSchema:
    """Leaves a message unmarked. A refusal that comes with the ack cannot be corrected, and fails the task for good."""
    return TaskSchema(found.setting)


def _enforced_version(found: TaskSchema) -> tuple[int, int] | None:
    setting = found.setting
    return (setting.schema.id, setting.schema.version) if setting and setting.is_enforced else None
