"""Publishing to one topic partition. One batch is under way at a time; what comes meanwhile is the next one.

Law: a message is stored once, however often it has to be sent: a batch that may have been stored keeps its numbers.
"""

import asyncio
import secrets
from collections import deque
from typing import Any

from ._cluster import Cluster, cancel
from ._errors import Away, Refused
from ._session import FRAME_LEN, Session
from ._wire import INVALID, PASSING

BATCH_LEN = 1_000

# A message, and who waits for its offset.
Entry = tuple[Any, asyncio.Future[int]]


class Producer:
    def __init__(self, cluster: Cluster, topic: str, is_for_tasks: bool) -> None:
        self.topic, self._cluster, self._is_for_tasks = topic, cluster, is_for_tasks
        self._name = f"py-{secrets.token_hex(8)}"
        self._waiting: deque[Entry] = deque()
        self._sending: asyncio.Task[None] | None = None
        self._open: tuple[Session, int, asyncio.Queue[Any]] | None = None
        self._batch: list[Entry] = []
        # The number of the batch's first message, 0 until it is sent; and of the last one that is stored.
        self._first = self._last = 0

    def is_idle(self) -> bool:
        return self._sending is None or self._sending.done()

    async def send(self, message: Any) -> int:
        stored: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._waiting.append((message, stored))
        if self.is_idle():
            self._sending = asyncio.create_task(self._run())
        return await stored

    async def close(self) -> None:
        if self._sending:
            await cancel(self._sending)
        self.detach()

    def detach(self) -> None:
        if self._open:
            (session, number, _), self._open = self._open, None
            del session.listeners[number]
            session.frame().close_producers.add(producer=number)

    async def attach(self) -> tuple[Session, int, asyncio.Queue[Any]]:
        """Opens it, and makes its topic if that is not there, or not any more."""
        if self._is_for_tasks:
            await self._cluster.queue(self.topic)
        session = await self._cluster.session(self.topic)
        number, answers = next(session.numbers), asyncio.Queue[Any]()
        session.listeners[number] = answers.put_nowait
        self._open = session, number, answers
        delivery = "RELIABLE" if self._is_for_tasks else "NON_RELIABLE"
        session.frame().open_producers.add(producer=number, topic=self.topic, producer_name=self._name, delivery=delivery)
        opened = await answers.get()
        if not hasattr(opened, "last_sequence"):
            raise self._failed(opened)
        self._last = opened.last_sequence
        return session, number, answers

    async def _run(self) -> None:
        while self._waiting:
            self._batch, self._first, size = [], 0, 0
            while self._waiting and len(self._batch) < BATCH_LEN and size < FRAME_LEN:
                self._batch.append(self._waiting.popleft())
                size += self._batch[-1][0].ByteSize()
            try:
                await self._cluster.persistently(lambda: self._publish(size))
            except Exception as error:
                for _, stored in self._batch:
                    if not stored.done():
                        stored.set_exception(error)

    async def _publish(self, size: int) -> None:
        if all(stored.done() for _, stored in self._batch):
            return
        session, number, answers = self._open or await self.attach()
        if not 0 < self._first <= self._last:
            # Nothing of it is stored, so those are left out whose callers have given up.
            self._batch, self._first = [it for it in self._batch if not it[1].done()], self._last + 1
        if unanswered := dict(enumerate((stored for _, stored in self._batch), self._first)):
            messages = [message for message, _ in self._batch]
            session.frame(size).batches.add(producer=number, first_sequence=self._first, messages=messages)
        while unanswered:
            answer = await answers.get()
            is_stored = hasattr(answer, "first_offset")
            if not is_stored and getattr(answer, "refusal", None) != INVALID:
                raise self._failed(answer)
            for index in range(answer.count):
                stored = unanswered.pop(answer.first_sequence + index, None)
                if stored is None or stored.done():
                    continue
                if is_stored:
                    stored.set_result(answer.first_offset + index)
                else:
                    stored.set_exception(Refused(answer.reason))
        self._last = self._first + len(self._batch) - 1

    def _failed(self, answer: Any) -> Exception:
        self.detach()
        if isinstance(answer, Exception):
            return answer
        return Away(answer.reason) if answer.refusal in PASSING else Refused(answer.reason)
