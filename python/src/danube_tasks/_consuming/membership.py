"""Keeps a loop in its subscription while the application asks for messages. It runs on the I/O thread.

A loop that hangs would keep its keys, or its turn, from the other consumers. So it leaves, and joins again at its next `receive`.
"""

import asyncio
from typing import Any

from .._cluster import Cluster, cancel
from .._consumer import Consumer
from .._producer import Purpose, create_topic
from .._transport.io import log, spawn
from .inbox import Inbox
from .options import check_start


class Membership:
    def __init__(self, cluster: Cluster, inbox: Inbox, topic: str, prefetch: int, fields: dict[str, Any]) -> None:
        self._cluster, self._inbox, self._topic, self._prefetch, self._fields = cluster, inbox, topic, prefetch, fields
        self._consumer: Consumer | None = None
        self._leaving: asyncio.Task[None] | None = None
        self._rejoining: asyncio.Task[None] | None = None
        inbox.on_overdue, inbox.on_return = self._overdue, self._returned

    async def open(self) -> None:
        topic = self._topic
        partitions = [topic] if "*" in topic else await create_topic(self._cluster, topic, Purpose.MESSAGE)
        check_start(self._fields, topic, partitions)
        await self._join(partitions)

    async def close(self) -> None:
        if self._rejoining:
            await cancel(self._rejoining)
        if self._leaving:
            await self._leaving
        if self._consumer:
            await self._consumer.close()

    async def _join(self, partitions: list[str]) -> None:
        self._consumer = Consumer(self._cluster, self._inbox, self._prefetch, **self._fields)
        self._consumer.ended.add_done_callback(lambda ended: self._inbox.fail(ended.result()))
        await self._consumer.follow(self._topic, partitions)

    def _overdue(self) -> None:
        inbox = self._inbox
        if self._rejoining and not self._rejoining.done():
            return
        unanswered = inbox.unanswered()
        # Another consumer could take an exclusive subscription for good.
        if not unanswered and (not self._consumer or self._consumer.may_have_type("exclusive")):
            return
        if not inbox.give_up():
            return
        if unanswered:
            cause = f"has held message {unanswered[-1].queue.topic}@{unanswered[-1].offset} beyond its ack timeout"
        else:
            cause = "has not asked for a message during a whole ack timeout"
        text = "the loop on %s %s, so it leaves the subscription `%s` until it asks for the next message"
        log.warning(text, self._topic, cause, self._fields["subscription"])
        self._leaving = spawn(self._leave())

    async def _leave(self) -> None:
        consumer, self._consumer = self._consumer, None
        try:
            if consumer:
                await consumer.close()
        finally:
            self._inbox.close()

    def _returned(self) -> None:
        if self._leaving and (not self._rejoining or self._rejoining.done()):
            self._rejoining = spawn(self._rejoin(self._leaving))

    async def _rejoin(self, leaving: asyncio.Task[None]) -> None:
        topic = self._topic
        try:
            await asyncio.shield(leaving)
            self._leaving = None
            self._inbox.attention.is_absent = False
            partitions = [] if "*" in topic else await self._cluster.partitions(topic)
            await self._join(partitions or [topic])
        except Exception as error:
            self._inbox.fail(error)
