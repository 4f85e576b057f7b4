"""Keeps a consumer with its topics, wherever they are served. What they deliver is its `Receiver`'s.

Law: it says goodbye only when it is closed, because that gives back all that it holds.
"""

import asyncio
import os
import re
import secrets
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ._cluster import Cluster, cancel, log
from ._consuming.options import TYPE_NAMES
from ._errors import Away, Refused
from ._transport.reasons import refusal_of
from ._transport.io import spawn
from ._session import Account, Queue, Receiver, Session
from ._wire import NOT_FOUND, PASSING, PRECONDITION

# How long the answer to a goodbye is waited for, in seconds.
GOODBYE_S = 3.0
# How long a placeholder stays after a session of its worker was full, in seconds.
PLACEHOLDER_S = 15.0
# The first and the longest pause before another try to join a topic that a pattern has left out, in seconds.
REJOIN_S = 0.5
REJOIN_S_MAX = 8.0


def unique_name() -> str:
    return f"{re.sub(r'[^A-Za-z0-9-]', '-', socket.gethostname())}-{os.getpid()}-{secrets.token_hex(3)}"


class Consumer:
    """`credit` is what it grants in each session, or makes the account that decides that."""

    def __init__(self, cluster: Cluster, receiver: Receiver, credit: int | Callable[[Session, int], Account], **fields: Any) -> None:
        self._cluster, self._receiver, self._credit, self._fields = cluster, receiver, credit, fields
        self._numbers: dict[Session, int] = {}
        # By topic or pattern: who keeps it joined; and the session that was asked, with what that answers.
        self._keepers: dict[str, asyncio.Task[None]] = {}
        self._asked: dict[str, tuple[Session, asyncio.Queue[Any]]] = {}
        # The topics and patterns that the caller has named. Any other topic is a match of a pattern.
        self._named: set[str] = set()
        self._left_out: set[str] = set()
        # The type of the subscription on each joined topic. A broker of 0.4.0 does not report it.
        self.stored_types: dict[str, str] = {}
        self._followers: list[asyncio.Task[None]] = []
        self._is_closed = False
        self._placeholder = _Placeholder(cluster, fields)
        # Why a topic is over for good.
        self.ended: asyncio.Future[Exception] = asyncio.get_running_loop().create_future()

    async def join(self, topics: list[str]) -> None:
        for topic in topics:
            if self._is_closed:
                return
            joined: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
            self._named.add(topic)
            self._keepers[topic] = asyncio.create_task(self._keep(topic, joined))
            await asyncio.wait([joined, self.ended], return_when=asyncio.FIRST_COMPLETED)
            if self.ended.done():
                raise self.ended.result()

    async def follow(self, topic: str, partitions: list[str]) -> None:
        """Joins the partitions of a topic, and from then on those that are added to it."""
        await self.join(partitions)
        self._followers.append(asyncio.create_task(self._join_added(topic, partitions)))

    async def _join_added(self, topic: str, partitions: list[str]) -> None:
        async for added in self._cluster.added_partitions(topic, partitions):
            if self.ended.done():
                return
            self._named.update(added)
            for partition in added:
                self._keepers[partition] = asyncio.create_task(self._keep(partition, asyncio.Future()))

    def may_have_type(self, *kinds: str) -> bool:
        """Returns whether the subscription is, or may be, of one of these types on any of the topics."""
        if "type" in self._fields:
            return self._fields["type"].lower() in kinds
        return not self.stored_types or any(kind in kinds for kind in self.stored_types.values())

    async def close(self) -> None:
        self._is_closed = True
        await cancel(*self._followers, *self._keepers.values())
        sessions = list(self._numbers)
        # All at once, so that a silent broker does not delay the others.
        await asyncio.gather(*map(self._say_goodbye, sessions), self._placeholder.close())

    async def _say_goodbye(self, session: Session) -> None:
        if (number := self._numbers.pop(session, None)) is None:
            return
        answers = asyncio.Queue[Any]()
        session.listeners[number] = answers.put_nowait
        session.close_account(number)
        session.frame().close_consumers.add(consumer=number)
        with suppress(TimeoutError):
            async with asyncio.timeout(GOODBYE_S):
                await answers.get()
        del session.listeners[number], session.receivers[number]

    async def _keep(self, topic: str, joined: asyncio.Future[Any]) -> None:
        try:
            while True:
                answers = await self._cluster.persistently(lambda: self._join(topic), topic)
                if not joined.done():
                    joined.set_result(None)
                with suppress(Away):
                    while True:
                        _check(await answers.get())
        except Exception as error:
            log.debug("%s is over: %s", topic, error)
            if not self.ended.done():
                self.ended.set_result(error)
        finally:
            self._asked.pop(topic, None)
            del self._keepers[topic]

    async def _keep_match(self, topic: str) -> None:
        """Joins a topic by name that a pattern could not join. Its end is no loss."""
        pause_s = REJOIN_S
        try:
            while True:
                if topic in self._left_out:
                    await asyncio.sleep(pause_s)
                    pause_s = min(2 * pause_s, REJOIN_S_MAX)
                try:
                    if not await self._follow_match(topic):
                        return
                except Refused:
                    if topic not in self._left_out:
                        raise
        except Exception as error:
            log.debug("%s is over: %s", topic, error)
        finally:
            self._asked.pop(topic, None)
            del self._keepers[topic]

    async def _follow_match(self, topic: str) -> bool:
        """Stays on a pattern's topic until that is interrupted. Returns False once the pattern is responsible for it again."""

        async def join() -> asyncio.Queue[Any] | None:
            is_joined = any(session.has_queue(number, topic) for session, number in self._numbers.items())
            return None if is_joined else await self._join(topic)

        if (answers := await self._cluster.persistently(join, topic)) is None:
            return False
        session = self._asked[topic][0]
        has_pattern = any("*" in pattern and asked is session for pattern, (asked, _) in self._asked.items())
        with suppress(Away):
            while True:
                _check(await answers.get())
        return not (has_pattern and session.error)

    async def _join(self, topic: str) -> asyncio.Queue[Any]:
        session, answers = await self._cluster.session(topic, type(self._receiver)), asyncio.Queue[Any]()
        if session not in self._numbers:
            number = self._numbers[session] = next(session.numbers)
            session.listeners[number] = lambda answer: self._hear(session, answer)
            session.receivers[number] = self._receiver
            session.frame().open_consumers.add(consumer=number, **self._fields)
            if callable(self._credit):
                session.accounts[number] = self._credit(session, number)
                session.before_end[number] = lambda: self._hold_place(session)
            session.frame().credits.add(consumer=number, messages=0 if callable(self._credit) else self._credit, bytes=1 << 62)
        self._asked[topic] = session, answers
        session.frame().joins.add(consumer=self._numbers[session], topics=[topic])
        _check(await answers.get())
        return answers

    async def _hold_place(self, session: Session) -> None:
        # A placeholder would be refused on an exclusive subscription, and would become the active consumer of a failover one.
        if not (self._is_closed or self.may_have_type("exclusive", "failover")):
            await self._placeholder.join([topic for topic, (asked, _) in self._asked.items() if asked is session])

    def _hear(self, session: Session, answer: Any) -> None:
        if isinstance(answer, Exception):
            del self._numbers[session]
            concerned = list(self._asked.values())
        else:
            concerned = [self._asked[answer.topic]] if answer.topic in self._asked else []
            if not hasattr(answer, "why"):
                self._joined(answer)
            elif answer.topic not in self._named:
                self._match_left(answer)
        for asked, answers in concerned:
            if asked is session:
                answers.put_nowait(answer)

    def _joined(self, joined: Any) -> None:
        if joined.HasField("type"):
            self.stored_types[joined.topic] = TYPE_NAMES[joined.type]
        if joined.warning:
            log.warning("%s", joined.warning)
        if joined.topic in self._left_out:
            self._left_out.remove(joined.topic)
            log.info("%s was left out of the pattern, and is now joined", joined.topic)

    def _match_left(self, left: Any) -> None:
        """Handles a topic that matches a pattern, and that the broker has refused or ended."""
        self.stored_types.pop(left.topic, None)
        if left.why == PRECONDITION:
            if left.topic not in self._left_out:
                self._left_out.add(left.topic)
                log.warning("%s matches the pattern, but is left out until it can be joined: %s", left.topic, left.reason)
        elif left.why not in PASSING:
            self._left_out.discard(left.topic)
            if not left.queue and left.why != NOT_FOUND:
                log.warning("%s matches the pattern, but is left out: %s", left.topic, left.reason)
            return
        if left.topic not in self._keepers and not self._is_closed:
            self._keepers[left.topic] = asyncio.create_task(self._keep_match(left.topic))


class NoReceiver:
    """The receiver of a consumer without credit."""

    def joined(self, queue: Queue) -> None:
        """It has no leases to claim."""

    def delivered(self, queue: Queue, deliveries: Any) -> None:
        """Nothing is delivered without credit."""

    def revoked(self, queue: Queue, stale: Any) -> None:
        """It has no leases to lose."""


class _Placeholder(NoReceiver):
    """A worker without credit. A request finds it while the real one replaces a session that has reached a proxy's limit."""

    def __init__(self, cluster: Cluster, fields: dict[str, Any]) -> None:
        self._cluster, self._fields = cluster, fields
        self._consumer: Consumer | None = None
        self._timer: asyncio.TimerHandle | None = None

    async def join(self, topics: list[str]) -> None:
        if self._timer:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(PLACEHOLDER_S, lambda: spawn(self.close()))
        if not self._consumer:
            # The broker may set a message aside for a plain consumer without credit, but not for a worker.
            name = f"placeholder-{unique_name()}"
            # On a key_shared subscription, a filter that matches no key leaves all keys to the real workers.
            fields = {**self._fields, "consumer_name": name, "concurrency": 1, "key_filters": [name]}
            self._consumer = Consumer(self._cluster, self, 0, **fields)
        await self._consumer.join([topic for topic in topics if topic not in self._consumer._keepers])

    async def close(self) -> None:
        if self._timer:
            self._timer.cancel()
        consumer, self._consumer = self._consumer, None
        if consumer:
            await consumer.close()


def _check(answer: Any) -> None:
    """Raises what is not a `Joined`."""
    if isinstance(answer, Exception):
        raise answer
    if hasattr(answer, "why"):
        raise Away(answer.reason) if answer.why in PASSING else refusal_of(answer.reason, answer.reason_code)
