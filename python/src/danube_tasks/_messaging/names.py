"""Starts tasks under a name, and finds the task that has one. It runs on the I/O thread."""

import secrets
import time
from typing import Any, NamedTuple

from .._cluster import LOOKUP_S, Cluster
from .._errors import DanubeError, Refused
from .._task_name import NO_SESSIONS, Naming
from .._transport.reasons import MESSAGE_TOO_LARGE
from .publisher import MESSAGE_LEN_MAX, OPENED_MAX, SCHEMA_REFRESH_S, enforce_schema
from .registry import Registry, TopicSchema

START_TASK = "/danube.task.v1.Tasks/StartTask"
_RESOLVE_TASK = "/danube.task.v1.Tasks/ResolveTask"
# The gRPC status of an RPC that the broker does not implement.
UNIMPLEMENTED = 12


class Start(NamedTuple):
    topic: str
    naming: Naming
    message: Any
    data: Any
    """The task's data before encoding. It is encoded again if the topic enforces a schema."""
    subject: str | None
    signal: dict[str, Any] | None


class _Cached(NamedTuple):
    setting: TopicSchema | None
    until: float


class Names:
    def __init__(self, cluster: Cluster, registry: Registry) -> None:
        self._cluster = cluster
        self._registry = registry
        self._schemas: dict[tuple[str, str | None], _Cached] = {}

    async def start(self, start: Start) -> str:
        """Starts a task unless one has the name already. Returns the id of the task that has the name afterwards."""
        try:
            enforce_schema(start.topic, start.message, start.data, await self._schema(start.topic, start.subject))
            if (size := start.message.ByteSize()) > MESSAGE_LEN_MAX:
                problem = f"a message for {start.topic} has {size} bytes, more than {MESSAGE_LEN_MAX} bytes"
                raise Refused(f"{problem}; store the data elsewhere, and send a reference", reason=MESSAGE_TOO_LARGE)
            return await self._call(
                START_TASK,
                topic=start.topic,
                task_name=start.naming.name,
                restart=start.naming.restart,
                message=start.message,
                signal=start.signal,
                request_id=secrets.token_hex(16),
            )
        except Refused:
            # The refusal may mean that the topic's schema has changed, so the cached one is dropped.
            self._schemas.pop((start.topic, start.subject), None)
            raise

    async def resolve(self, name: str) -> str:
        return await self._call(_RESOLVE_TASK, task=name)

    async def are_unknown(self, name: str) -> bool:
        """Returns whether the broker is too old to support task names."""
        try:
            await self._cluster.call_once(_RESOLVE_TASK, LOOKUP_S, {"task": name})
        except DanubeError as error:
            return error._code == UNIMPLEMENTED
        return False

    async def _call(self, method: str, **fields: Any) -> str:
        try:
            return str((await self._cluster.call(method, **fields)).task)
        except Refused as refusal:
            if refusal._code == UNIMPLEMENTED:
                raise Refused(NO_SESSIONS) from None
            raise

    async def _schema(self, topic: str, subject: str | None) -> TopicSchema | None:
        cached = self._schemas.get((topic, subject))
        if cached and time.monotonic() < cached.until:
            return cached.setting
        setting = await self._registry.of_topic(topic, subject)
        if len(self._schemas) >= OPENED_MAX:
            del self._schemas[next(iter(self._schemas))]
        self._schemas[topic, subject] = _Cached(setting, time.monotonic() + SCHEMA_REFRESH_S)
        return setting
