"""Fetches schemas from the broker's registry, and caches them."""

import asyncio
from collections.abc import Sequence
from enum import Enum, auto
from typing import Any, NamedTuple

from .._cluster import LOOKUP_S, Cluster
from .._errors import Refused, with_code
from .._transport.io import in_thread, log
from .._values.schema import Schema, compile_schema, unusable
from .._values.versions import NO_CHOICE, SchemaChoice
from .cache import Cache
from .encoding import TaskSchema, TopicSchema

CACHED_MAX = 1_024
# The age at which a topic's schema is fetched again, in seconds.
SCHEMA_REFRESH_S = 60.0
# The versions before the latest that are tried, to explain a mismatch.
OLDER_MAX = 10
# A gRPC status code.
NOT_FOUND = 5


class Lookup(Enum):
    RECENT = auto()
    """Any result of the last `SCHEMA_REFRESH_S` will do."""
    FRESH = auto()
    WITH_OLDER = auto()
    """A fresh result, with the older versions that explain a mismatch."""


class _Subject(NamedTuple):
    """A topic's subject. The name is empty if it has none, or if the broker does not tell this client."""

    name: str
    is_enforced: bool


class Registry:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._versions: Cache[tuple[int, int], Schema] = Cache(CACHED_MAX)
        self._older: Cache[tuple[int, int], Sequence[Schema]] = Cache(CACHED_MAX // OLDER_MAX, SCHEMA_REFRESH_S)
        self._topics: Cache[tuple[str, SchemaChoice], TopicSchema | None] = Cache(CACHED_MAX, SCHEMA_REFRESH_S)
        # The last subject that the broker has told for each topic. It tells a producer none once the schema is not enforced.
        self._subjects: Cache[str, str] = Cache(CACHED_MAX)
        # The topics whose last lookup the broker has answered.
        self._told: Cache[str, None] = Cache(CACHED_MAX)
        # With these locks, concurrent callers share the first one's result.
        self._fetching = asyncio.Lock()
        self._fetching_older = asyncio.Lock()
        self._looking_up = asyncio.Lock()
        # The gRPC status codes of the refusals that a lookup raises. Any other refusal means that the schema is missing or
        # unusable.
        self.raised_codes: set[int] = set()

    async def of_message(self, message: Any) -> Schema:
        """Returns the schema that a message names. If the broker refuses it, the result fails when it is used."""
        schema_id, version = message.schema_id, message.schema_version
        async with self._fetching:
            if cached := self._versions.get((schema_id, version)):
                return cached.value
            try:
                return self._versions.put((schema_id, version), await self.fetch(schema_id=schema_id, version=version or None))
            except Refused as error:
                if error._code in self.raised_codes:
                    raise
                return Schema(schema_id, version, "", unusable(f"cannot fetch schema {schema_id}: {error}"))

    async def of_topic(self, topic: str, choice: SchemaChoice = NO_CHOICE, lookup: Lookup = Lookup.FRESH) -> TopicSchema | None:
        """Returns the schema by which a producer encodes. Raises `Refused` if it has chosen one that cannot be found."""
        if lookup is not Lookup.RECENT:
            return await self._look_up(topic, choice, lookup)
        if cached := self._topics.get((topic, choice)):
            return cached.value
        async with self._looking_up:
            cached = self._topics.get((topic, choice))
            return cached.value if cached else await self._look_up(topic, choice, lookup)

    async def for_task(self, topic: str, choice: SchemaChoice, lookup: Lookup) -> TaskSchema:
        return TaskSchema(await self.of_topic(topic, choice, lookup), self.is_told(topic))

    def is_told(self, topic: str) -> bool:
        """Returns whether the last lookup would have found an enforced schema."""
        return self._told.get(topic) is not None

    def forget(self, topic: str, choice: SchemaChoice) -> None:
        """Drops the recent result for a topic, after a refusal that may mean that its schema has changed."""
        self._topics.remove((topic, choice))

    async def older_than(self, latest: Schema) -> Sequence[Schema]:
        """Returns those of the last `OLDER_MAX` versions before `latest` that still exist, newest first."""
        async with self._fetching_older:
            if cached := self._older.get((latest.id, latest.version)):
                return cached.value
            older = []
            for version in range(latest.version - 1, 0, -1)[:OLDER_MAX]:
                try:
                    older.append(await self.fetch(schema_id=latest.id, version=version))
                except Refused as error:
                    if error._code in self.raised_codes:
                        raise
            return self._older.put((latest.id, latest.version), older)

    async def fetch(self, **which: Any) -> Schema:
        """Requests a schema by the fields of a `GetSchemaRequest`. Each version is compiled once."""
        found = await self._cluster.call("/danube.stream.v1.Schemas/GetSchema", **which)
        if cached := self._versions.get((found.schema_id, found.version)):
            return cached.value
        return self._versions.put((found.schema_id, found.version), await in_thread(lambda: compile_schema(found)))

    async def _look_up(self, topic: str, choice: SchemaChoice, lookup: Lookup) -> TopicSchema | None:
        self.forget(topic, choice)
        setting = await (self._chosen(topic, choice) if choice.is_explicit else self._default(topic))
        if setting and choice.version is None and setting.schema.version > 1:
            setting.older = await self.older_than(setting.schema) if lookup is Lookup.WITH_OLDER else None
        return self._topics.put((topic, choice), setting)

    async def _default(self, topic: str) -> TopicSchema | None:
        try:
            subject = await self._subject_of(topic)
            setting = TopicSchema(await self.fetch(subject=subject.name), subject.is_enforced) if subject.name else None
        except Refused as error:
            if error._code in self.raised_codes:
                raise
            log.debug("using no schema for %s: %s", topic, error)
            self._told.remove(topic)
            return None
        self._told.put(topic, None)
        return setting

    async def _chosen(self, topic: str, choice: SchemaChoice) -> TopicSchema:
        subject = choice.subject or await self._required_subject_of(topic)
        schema = await self.fetch(subject=subject, version=None if choice.is_minimum else choice.version)
        if not choice.accepts(schema.version):
            problem = f"`schema_version` needs at least version {choice.version} of schema `{subject}`"
            remedy = "register the new version first"
            raise with_code(Refused(f"{topic}: {problem}, but the latest is {schema.version}; {remedy}"), NOT_FOUND)
        return TopicSchema(schema, is_enforced=True)

    async def _required_subject_of(self, topic: str) -> str:
        try:
            if name := (await self._subject_of(topic)).name:
                return name
            if learned := self._subjects.get(topic):
                return learned.value
            cause = "it has none, or does not enforce it and this client lacks ManageSchema"
        except Refused as error:
            if error._code in self.raised_codes:
                raise
            cause = str(error)
        problem = f"`schema_version` needs the schema subject of {topic}: {cause}; name the subject with `schema`"
        raise with_code(Refused(problem), NOT_FOUND)

    async def _subject_of(self, topic: str) -> _Subject:
        found = await self._cluster.call("/danube.stream.v1.Schemas/GetTopicSchema", LOOKUP_S, topic=topic)
        if found.subject:
            self._subjects.put(topic, found.subject)
        return _Subject(found.subject, found.is_enforced)
