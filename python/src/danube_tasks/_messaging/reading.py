"""Finds the schema that decodes a received message, for one subscription or worker."""

import asyncio
from typing import Any

from .._errors import Refused
from .._transport.io import in_thread
from .._values.schema import Schema, resolved, unusable
from .._values.versions import ReaderVersion
from .cache import Cache
from .registry import CACHED_MAX, Registry


class ReaderSchemas:
    """Applies the option `reader_version`. Its coroutines run on the I/O thread."""

    def __init__(self, version: ReaderVersion | None) -> None:
        self._version = version
        # The reader's version of each subject, by schema id. It does not expire, so "latest" stays what it was at first.
        self._readers: Cache[int, Schema] = Cache(CACHED_MAX)
        # By the writer's schema id and version.
        self._resolved: Cache[tuple[int, int], Schema] = Cache(CACHED_MAX)
        self._fetching = asyncio.Lock()

    async def of_message(self, registry: Registry, message: Any) -> Schema:
        """Returns the schema that decodes a message. If the broker refuses a version, the result fails when it is used."""
        if self._version is None:
            return await registry.of_message(message)
        key = (message.schema_id, message.schema_version)
        async with self._fetching:
            if cached := self._resolved.get(key):
                return cached.value
            try:
                writer = await registry.fetch(schema_id=message.schema_id, version=message.schema_version or None)
                reader = await self._reader_of(registry, writer)
            except Refused as error:
                problem = f"cannot read schema {message.schema_id} with `reader_version={self._version!r}`: {error}"
                failing = Schema(*key, "", unusable(problem))
                return resolved(failing, failing)
            return self._resolved.put(key, await in_thread(lambda: resolved(writer, reader)))

    async def _reader_of(self, registry: Registry, writer: Schema) -> Schema:
        if cached := self._readers.get(writer.id):
            return cached.value
        version = None if self._version == "latest" else self._version
        return self._readers.put(writer.id, await registry.fetch(schema_id=writer.id, version=version))
