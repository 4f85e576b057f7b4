"""Starts tasks under a name, and finds the task that has one. It runs on the I/O thread."""

import secrets
from typing import Any, NamedTuple

from .._cluster import Cluster
from .._errors import Refused
from .._task_name import Naming
from .._transport.reasons import MESSAGE_TOO_LARGE, concerns_schema
from .._values.versions import SchemaChoice
from .encoding import NeedsOlderVersions
from .publisher import MESSAGE_LEN_MAX
from .registry import Lookup, Registry

START_TASK = "/danube.task.v1.Tasks/StartTask"
_RESOLVE_TASK = "/danube.task.v1.Tasks/ResolveTask"


class Start(NamedTuple):
    topic: str
    naming: Naming
    message: Any
    data: Any
    """The task's data before encoding. It is encoded again if the topic enforces a schema."""
    schema: SchemaChoice
    signal: dict[str, Any] | None


class Names:
    def __init__(self, cluster: Cluster, registry: Registry) -> None:
        self._cluster = cluster
        self._registry = registry

    async def start(self, start: Start) -> str:
        """Starts a task unless one has the name already. Returns the id of the task that has the name afterwards."""
        request_id = secrets.token_hex(16)
        try:
            await self._encode(start, Lookup.RECENT)
            try:
                return await self._send(start, request_id)
            except Refused as refusal:
                if start.message.HasField("schema_id") or not concerns_schema(refusal):
                    raise
                # The queue may have begun to enforce a schema.
                await self._encode(start, Lookup.FRESH)
                if not start.message.HasField("schema_id"):
                    raise
            return await self._send(start, request_id)
        except Refused:
            self._registry.forget(start.topic, start.schema)
            raise

    async def resolve(self, name: str, permission: str) -> str:
        """Returns the id of the task that has a name. A denial names `permission`, which the call with the id needs."""
        found = await self._cluster.call(_RESOLVE_TASK, task=name, for_permission=permission)
        return str(found.task)

    async def first_task(self, name: str, permission: str) -> str:
        """Returns the first task in the chain of the task that has a name."""
        found = await self._cluster.call(_RESOLVE_TASK, task=name, with_first_task=True, for_permission=permission)
        return str(found.first_task)

    async def _send(self, start: Start, request_id: str) -> str:
        if (size := start.message.ByteSize()) > MESSAGE_LEN_MAX:
            problem = f"a message for {start.topic} has {size} bytes, more than {MESSAGE_LEN_MAX} bytes"
            raise Refused(f"{problem}; store the data elsewhere, and send a reference", reason=MESSAGE_TOO_LARGE)
        started = await self._cluster.call(
            START_TASK,
            topic=start.topic,
            task_name=start.naming.name,
            restart=start.naming.restart,
            message=start.message,
            signal=start.signal,
            request_id=request_id,
        )
        return str(started.task)

    async def _encode(self, start: Start, lookup: Lookup) -> None:
        found = await self._registry.for_task(start.topic, start.schema, lookup)
        try:
            found.apply(start.topic, start.message, start.data)
        except NeedsOlderVersions:
            found = await self._registry.for_task(start.topic, start.schema, Lookup.WITH_OLDER)
            found.apply(start.topic, start.message, start.data)
