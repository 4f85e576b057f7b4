"""The one subscription that a client has on a topic of replies, and who waits for which.

Law: a correlation id cannot be guessed, and counts once.
"""

import asyncio
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from ._cluster import Cluster
from ._consumer import Consumer
from ._message import PREFIX
from ._producer import Purpose, create_topic
from ._session import Queue

# Replies that may be on their way.
CREDIT = 1_000


class Replies:
    def __init__(self, cluster: Cluster, topic: str) -> None:
        # By this beginning the broker knows that the subscription ends with its consumer.
        name = f"rr-sub-{secrets.token_hex(8)}"
        self._waiting: dict[str, asyncio.Future[Any]] = {}
        self._taken = 0
        self.consumer = Consumer(cluster, self, CREDIT, subscription=name, consumer_name=name, type="EXCLUSIVE")
        self.listening = asyncio.create_task(self._listen(cluster, topic))

    def has_ended(self) -> bool:
        return self.consumer.ended.done() or (self.listening.done() and self.listening.exception() is not None)

    @contextmanager
    def expect(self) -> Iterator[tuple[str, asyncio.Future[Any]]]:
        correlation = secrets.token_hex(16)
        reply = self._waiting[correlation] = asyncio.get_running_loop().create_future()
        try:
            yield correlation, reply
        finally:
            self._waiting.pop(correlation, None)

    async def _listen(self, cluster: Cluster, topic: str) -> None:
        await self.consumer.follow(topic, await create_topic(cluster, topic, Purpose.REPLY))

    def delivered(self, queue: Queue, deliveries: Any) -> None:
        for delivered in deliveries.messages:
            if reply := self._waiting.pop(delivered.message.attributes.get(PREFIX + "correlation-id"), None):
                reply.set_result(delivered.message)
            if deliveries.lease_ms:
                queue.settle()[0].acks.add(first=delivered.offset, count=1, attempt=delivered.attempt, epoch=deliveries.epoch)
        self._taken += len(deliveries.messages)
        if self._taken >= CREDIT // 4:
            queue.make_room(self._taken)
            self._taken = 0

    def joined(self, queue: Queue) -> None:
        """Nothing is held that would have to be claimed."""

    def revoked(self, queue: Queue, stale: Any) -> None:
        """Nor anything that could be lost."""
