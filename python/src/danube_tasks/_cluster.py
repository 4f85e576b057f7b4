"""The brokers behind one address: who serves a topic, and the connections there.

Law: a token goes over TLS, or to this machine.
"""

import asyncio
import ipaddress
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, TypeVar
from urllib.parse import urlsplit

import grpc

from ._errors import Away, Refused
from ._session import Session, error_of
from ._wire import SESSION, BrokerFrame, ClientFrame, messages_of

log = logging.getLogger("danube_tasks")
T = TypeVar("T")

# How long a broker may take for a lookup before the next one is asked, in seconds.
LOOKUP_S = 2.0
# The interval between checks for partitions that were added to a topic, in seconds.
GROWTH_CHECK_S = 2.0
# A worker has 15 s to claim its tasks from the next broker, so silence is noticed and connections are tried well within that.
_CHANNEL = {
    "grpc.keepalive_time_ms": 2_000,
    "grpc.keepalive_timeout_ms": 5_000,
    "grpc.http2.ping_timeout_ms": 5_000,
    "grpc.http2.max_pings_without_data": 0,
    "grpc.initial_reconnect_backoff_ms": 100,
    "grpc.max_reconnect_backoff_ms": 1_000,
    "grpc.max_receive_message_length": 64 << 20,
    "grpc.use_local_subchannel_pool": 1,
    "grpc.primary_user_agent": "danube-tasks",
}


class Cluster:
    def __init__(self, url: str, token: str | Callable[[], str] | None, ca: bytes | None) -> None:
        self._token, self._ca = token, ca
        # The first is asked first; the others are learnt from lookups.
        self._urls = [url if "://" in url else f"{'https' if token or ca else 'http'}://{url}"]
        self._channels: dict[str, Any] = {}
        self._sessions: dict[tuple[str, str], Session] = {}
        # Why the latest try has failed, for who gives up.
        self.trouble: Away | None = None

    async def persistently(self, act: Callable[[], Awaitable[T]]) -> T:
        """Tries for as long as no broker serves it."""
        pause = 0.05
        while True:
            try:
                return await act()
            except Away as why:
                self.trouble = why
                log.log(logging.WARNING if pause == 0.8 else logging.DEBUG, "%s; trying again", why)
            await asyncio.sleep(pause)
            pause = min(2 * pause, 1.0)

    async def call(self, name: str, limit_s: float = 20.0, /, **fields: Any) -> Any:
        """Has any broker answer."""
        return await self.persistently(lambda: self._call(name, limit_s, fields))

    async def _call(self, name: str, limit_s: float, fields: dict[str, Any]) -> Any:
        url, (asked, answered) = self._urls[0], messages_of(name)
        method = self._channel(url).unary_unary(name, asked.SerializeToString, answered.FromString)
        call = method(asked(**fields), timeout=limit_s, metadata=self._metadata())
        try:
            answer = await call
        except grpc.aio.AioRpcError as status:
            error = error_of(url, status)
            if isinstance(error, Away) and self._urls[0] == url:
                self._urls.append(self._urls.pop(0))
            raise error from None
        others = (await call.initial_metadata()).get("x-danube-brokers") or ""
        self._urls += [other for other in others.split(",") if other and other not in self._urls]
        return answer

    async def partitions(self, topic: str) -> list[str]:
        return list((await self.call("/danube.Discovery/TopicPartitions", LOOKUP_S, topic=topic)).partitions)

    async def added_partitions(self, topic: str, partitions: list[str]) -> AsyncIterator[list[str]]:
        """Yields the partitions that a topic gains beyond `partitions`. Ends at once if the topic is not partitioned."""
        seen = set(partitions)
        while topic not in seen:
            try:
                added = [name for name in await self.partitions(topic) if name not in seen and name != topic]
            except Exception as error:
                log.debug("cannot check %s for added partitions: %s", topic, error)
                added = []
            if added:
                seen.update(added)
                yield added
            await asyncio.sleep(GROWTH_CHECK_S)

    async def queue(self, topic: str) -> list[str]:
        """The partitions of a topic for tasks, which is made a task_queue if there is none."""
        if not (partitions := await self.partitions(topic)):
            await self.call("/danube.task.v1.Tasks/CreateQueue", topic=topic)
        return partitions or [topic]

    async def session(self, topic: str) -> Session:
        """That with the broker of a topic; with any, for a pattern or a topic that is yet to be made."""
        try:
            found = await self.call("/danube.Discovery/TopicLookup", LOOKUP_S, topic=topic)
            url, behind = found.connect_url or self._urls[0], found.broker_url if found.proxy else ""
        except Refused:
            url, behind = self._urls[0], ""
        session = self._sessions.get((url, behind))
        if session is None or session.error:
            metadata = self._metadata() + ([("x-danube-broker-url", behind)] if behind else [])
            method = self._channel(url).stream_stream(SESSION, ClientFrame.SerializeToString, BrokerFrame.FromString)
            session = self._sessions[url, behind] = Session(url, method(metadata=metadata))
        return session

    async def close(self) -> None:
        await cancel(*(session.running for session in self._sessions.values()))
        while self._channels:
            await self._channels.popitem()[1].close()

    def _metadata(self) -> list[tuple[str, str]]:
        token = self._token() if callable(self._token) else self._token
        return [("x-danube-native", "1")] + ([("authorization", f"Bearer {token.strip()}")] if token else [])

    def _channel(self, url: str) -> Any:
        if url not in self._channels:
            parts, options = urlsplit(url), list(_CHANNEL.items())
            if parts.scheme == "https":
                self._channels[url] = grpc.aio.secure_channel(parts.netloc, grpc.ssl_channel_credentials(self._ca), options)
            elif self._token and not _is_this_machine(parts.hostname or ""):
                raise Refused(f"a token is not sent to {url}, where anybody on the way could read it; use https://")
            else:
                self._channels[url] = grpc.aio.insecure_channel(parts.netloc, options)
        return self._channels[url]


def _is_this_machine(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


async def cancel(*tasks: asyncio.Task[Any]) -> None:
    """Ends tasks, and waits for that."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
