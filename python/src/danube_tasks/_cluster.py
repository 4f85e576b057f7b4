"""The brokers behind one address: who serves a topic, and the connections there.

Law: a token goes over TLS, or to this machine.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import nullcontext
from typing import Any, TypeVar
from urllib.parse import urlsplit

from ._dial import is_this_machine
from ._errors import Away, DanubeError, Refused
from ._grpc import Channel
from ._session import Session
from ._token import TokenSource
from ._wire import SESSION, messages_of

log = logging.getLogger("danube_tasks")
T = TypeVar("T")

# How long a broker may take for a lookup before the next one is asked, in seconds.
LOOKUP_S = 2.0
# The interval between checks for partitions that were added to a topic, in seconds.
GROWTH_CHECK_S = 2.0
# Lookups that run at a time. With more, they would time out waiting for each other.
LOOKUPS_MAX = 64


class Cluster:
    def __init__(self, url: str, token: str | Callable[[], str] | None, ca: bytes | None) -> None:
        self.token, self._ca = TokenSource(token), ca
        # The first is asked first; the others are learnt from lookups.
        self._urls = [url if "://" in url else f"{'https' if token or ca else 'http'}://{url}"]
        self._channels: dict[str, Channel] = {}
        self._lookups = asyncio.Semaphore(LOOKUPS_MAX)
        self._is_closed = False
        self._sessions: dict[tuple[str, str], Session] = {}
        # The session with the broker that answers lookups, on which a producer may open without one.
        self.bootstrap: Session | None = None
        # A broker permits that by describing its cluster in the metadata of TopicPartitions.
        self._may_skip_lookup = False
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
        async with self._lookups if limit_s == LOOKUP_S else nullcontext():
            return await self.call_once(name, limit_s, fields)

    async def call_once(self, name: str, limit_s: float, fields: dict[str, Any]) -> Any:
        """Calls one broker. After `Away`, the next call goes to another."""
        metadata = await self._metadata()
        url, (asked, answered) = self._urls[0], messages_of(name)
        try:
            response, headers = await self._channel(url).unary(name, metadata, asked(**fields).SerializeToString(), limit_s)
        except Away:
            if self._urls[0] == url:
                self._urls.append(self._urls.pop(0))
            raise
        answer, others = answered.FromString(response), headers.get(b"x-danube-brokers", b"").decode()
        self._urls += [other for other in others.split(",") if other and other not in self._urls]
        if name == "/danube.Discovery/TopicPartitions":
            self._may_skip_lookup = bool(others) or b"x-danube-alone" in headers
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
            is_bootstrap = found.response_type == found.Connect
        except Refused:
            url, behind, is_bootstrap = self._urls[0], "", True
        session = self._sessions.get((url, behind))
        if session is None or session.error:
            metadata = await self._metadata() + ([("x-danube-broker-url", behind)] if behind else [])
            stream = await self._channel(url).open(SESSION, metadata)
            session = self._sessions.get((url, behind))
            if session is None or session.error:
                session = self._sessions[url, behind] = Session(url, stream)
            else:
                stream.cancel()
        if is_bootstrap:
            self.bootstrap = session if self._may_skip_lookup else None
        return session

    async def close(self) -> None:
        self._is_closed = True
        while self._channels:
            self._channels.popitem()[1].close()

    async def _metadata(self) -> list[tuple[str, str]]:
        token = await self.token.get()
        if token and not (token.isascii() and token.strip().isprintable()):
            raise Refused("the token has characters that no token contains; pass only the token itself")
        return [("x-danube-native", "1")] + ([("authorization", f"Bearer {token.strip()}")] if token else [])

    def _channel(self, url: str) -> Channel:
        if self._is_closed:
            raise DanubeError("the client was closed")
        if url not in self._channels:
            parts = urlsplit(url)
            if parts.scheme != "https" and self.token and not is_this_machine(parts.hostname or ""):
                raise Refused(f"a token is not sent to {url}, where anybody on the way could read it; use https://")
            self._channels[url] = Channel(url, self._ca)
        return self._channels[url]


async def cancel(*tasks: asyncio.Task[Any]) -> None:
    """Ends tasks, and waits for that."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
