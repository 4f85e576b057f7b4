"""Finds the schema that decodes a received message, for one subscription or worker."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from typing import Any

from .._errors import DanubeError, Refused
from .._transport.io import in_thread
from .._values.schema import Schema, resolved, unusable
from .._values.versions import ReaderVersion
from .cache import Cache
from .registry import CACHED_MAX, NOT_FOUND, Registry


class ReaderSchemas:
    """Applies the option `reader_version`. Its coroutines run on the I/O thread."""

    def __init__(self, version: ReaderVersion | None) -> None:
        self._version = version
        # The reader's version of each subject, by schema id. It does not expire, so "latest" stays until it is deleted.
        self._readers: Cache[int, Schema] = Cache(CACHED_MAX)
        # By the writer's schema id and version.
        self._resolved: Cache[tuple[int, int], Schema] = Cache(CACHED_MAX)
        self._fetching = asyncio.Lock()

    async def of_message(self, registry: Registry, message: Any) -> Schema:
        """Returns the schema that decodes a message. If the broker refuses a version, the result fails when it is used."""
        if self._version is None:
            return await registry.of_message(message)
        async with self._fetching:
            schema = await self._resolve(registry, message)
            if self._version == "latest" and await self._is_outdated(registry, schema, message.payload):
                self._readers.remove(schema.id)
                schema = await self._resolve(registry, message)
            return schema

    async def _resolve(self, registry: Registry, message: Any) -> Schema:
        key = (message.schema_id, message.schema_version)
        cached, fixed = self._resolved.get(key), self._readers.get(message.schema_id)
        if cached and fixed and cached.value.reader is fixed.value:
            return cached.value
        writer = None
        try:
            writer = await registry.fetch(schema_id=message.schema_id, version=message.schema_version or None)
            reader = await self._reader_of(registry, writer)
        except Refused as error:
            is_missing = error._code == NOT_FOUND
            cause = f"the version that wrote the message was deleted: {error}" if is_missing and not writer else error
            problem = f"cannot read schema id {message.schema_id} with `reader_version={self._version!r}`: {cause}"
            failing = Schema(*key, "", unusable(problem), missing_reader=problem if is_missing and writer else "")
            return resolved(failing, failing)
        if self._version == "latest" and writer.version > reader.version:
            fixed_at = f'"latest" was fixed at version {reader.version} when this reader started'
            writer = replace(writer, remedy=f"; {fixed_at}, and a restart takes the newer version")
        return self._resolved.put(key, await in_thread(lambda: resolved(writer, reader)))

    async def _is_outdated(self, registry: Registry, schema: Schema, payload: bytes) -> bool:
        """Returns whether the reader's version cannot read a payload, and was deleted."""
        if not schema.reader or schema.reader.version == schema.version:
            return False
        with suppress(ValueError, DanubeError):
            schema.decode(payload)
            return False
        try:
            await registry.fetch(schema_id=schema.id, version=schema.reader.version)
        except Refused as error:
            return error._code == NOT_FOUND
        return False

    async def _reader_of(self, registry: Registry, writer: Schema) -> Schema:
        if cached := self._readers.get(writer.id):
            return cached.value
        version = None if self._version == "latest" else self._version
        return self._readers.put(writer.id, await registry.fetch(schema_id=writer.id, version=version))
