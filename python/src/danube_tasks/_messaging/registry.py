"""Fetches schemas from the broker's registry, and caches them."""

import asyncio
from dataclasses import dataclass
from typing import Any

from .._cluster import LOOKUP_S, Cluster
from .._errors import Refused
from .._transport.io import in_thread, log
from .._values.schema import Schema, compile_schema, unusable

CACHED_MAX = 1_024


@dataclass(frozen=True)
class TopicSchema:
    schema: Schema
    is_enforced: bool


class Registry:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._versions: dict[tuple[int, int], Schema] = {}
        self._fetching = asyncio.Lock()
        # The gRPC status codes of the refusals that a lookup raises. Any other refusal means that the schema is missing or
        # unusable.
        self.raised_codes: set[int] = set()

    async def of_message(self, message: Any) -> Schema:
        """Returns the schema that a message names. If the broker refuses it, the result fails when it is used."""
        schema_id, version = message.schema_id, message.schema_version
        async with self._fetching:
            if (schema_id, version) not in self._versions:
                try:
                    self._versions[schema_id, version] = await self._fetch(schema_id=schema_id, version=version or None)
                except Refused as error:
                    if error._code in self.raised_codes:
                        raise
                    return Schema(schema_id, version, "", unusable(f"cannot fetch schema {schema_id}: {error}"))
            return self._versions[schema_id, version]

    async def of_topic(self, topic: str, subject: str | None = None) -> TopicSchema | None:
        """Returns the latest version of `subject`, or else of the topic's subject if this client may read that setting."""
        if subject:
            return TopicSchema(await self._fetch(subject=subject), is_enforced=True)
        try:
            found = await self._cluster.call("/danube_schema.SchemaRegistry/GetTopicSchemaConfig", LOOKUP_S, topic_name=topic)
            if found.schema_subject:
                return TopicSchema(await self._fetch(subject=found.schema_subject), found.validation_policy.lower() == "enforce")
        except Refused as error:
            if error._code in self.raised_codes:
                raise
            log.debug("using no schema for %s: %s", topic, error)
        return None

    async def _fetch(self, **which: Any) -> Schema:
        found = await self._cluster.call("/danube.stream.v1.Schemas/GetSchema", **which)
        schema = self._versions.get((found.schema_id, found.version)) or await in_thread(lambda: compile_schema(found))
        while len(self._versions) >= CACHED_MAX:
            del self._versions[next(iter(self._versions))]
        self._versions[schema.id, schema.version] = schema
        return schema
