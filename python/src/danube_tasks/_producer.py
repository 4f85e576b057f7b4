"""Publishing to one topic partition. One batch is under way at a time; what comes meanwhile is the next one.

Law: a message is stored once, however often it has to be sent: a batch that may have been stored keeps its numbers.
"""

import asyncio
import math
import secrets
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from typing import Any

from ._cluster import Cluster, cancel
from ._errors import Away, DanubeError, Refused
from ._transport.io import Promise, io_thread, log
from ._message import PARTITION
from ._transport.proxy import FRAME_LEN, BodyLimit
from ._transport.reasons import PARTITIONS_ADDED, concerns_schema, refusal_of
from ._session import Session
from ._wire import INVALID, MOVED, PASSING

BATCH_LEN = 1_000


class Purpose(Enum):
    """Decides what kind of topic is created for a message, and whether the topic must store it."""

    TASK = auto()
    REQUEST = auto()
    REPLY = auto()
    MESSAGE = auto()


# The purposes for which a missing topic becomes a task queue.
QUEUED = (Purpose.TASK, Purpose.REQUEST)


@dataclass(slots=True)
class Entry:
    """A message, and the promise of its id."""

    message: Any
    stored: Promise
    purpose: Purpose
    value: Any
    size: int = 0
    # Whether it is encoded and sent once more, if its topic turns out to enforce a schema.
    may_reencode: bool = False
    # The refusal after which it waits for that. It is certainly not stored.
    outdated_by: Refused | None = None


class _PartitionsChanged(Exception):
    """Stops a producer whose topic has grown, or was created again without its partition."""


@dataclass(frozen=True, slots=True)
class Routing:
    """The partition count by which a producer's messages are routed, and what to call when the topic has more."""

    count: int
    on_outdated: Callable[[], None]


async def create_topic(cluster: Cluster, topic: str, purpose: Purpose) -> list[str]:
    """Returns the partitions of a topic, which is created if it does not exist."""
    if not (partitions := await cluster.partitions(topic)):
        maker = Producer(cluster, topic)
        await cluster.persistently(lambda: maker.attach(purpose), topic)
        maker.detach()
    return partitions or [topic]


class Producer:
    def __init__(
        self,
        cluster: Cluster,
        topic: str,
        on_invalid: Callable[[], None] = lambda: None,
        owner: Any = None,
        on_open_refused: Callable[[str], Awaitable[bool]] | None = None,
        reencode: Callable[[list[Entry]], Awaitable[None]] | None = None,
        routing: Routing | None = None,
    ) -> None:
        """If `on_open_refused` returns True for the topic, the producer stops and keeps its unsent messages for `drain`.
        It does the same when the broker refuses its `routing`.

        `reencode` gets the outdated entries of a batch, and must encode each again or else fail it.
        """
        self._reencode = reencode
        self._routing = routing
        self.topic, self._cluster, self._on_invalid = topic, cluster, on_invalid
        self._on_open_refused = on_open_refused
        # The `PartitionOwner` to try once before a lookup.
        self._owner = owner
        self._is_volatile = False
        self._name = f"py-{secrets.token_hex(8)}"
        self._waiting: deque[Entry] = deque()
        self._sending: asyncio.Task[None] | None = None
        self._open: tuple[Session, int, asyncio.Queue[Any]] | None = None
        self._batch: list[Entry] = []
        # The number of the batch's first message, 0 until it is sent; and of the last one that is stored.
        self._first = self._last = 0
        # Whether a failed attempt may have stored some of the batch, so that no other producer may send it.
        self._is_in_doubt = False
        # While nothing goes wrong, callbacks send the batches and take their acks, which is faster than the task `_sending`.
        self._is_direct = False
        # The size of the batch that a callback has sent, until it is acknowledged or the task waits for it.
        self._direct_size: int | None = None

    def is_idle(self) -> bool:
        return not self._is_direct and (self._sending is None or self._sending.done())

    def send(self, entry: Entry) -> None:
        self._waiting.append(entry)
        if self.is_idle():
            self._is_direct = True
            io_thread().defer(self._send_directly)

    def _send_directly(self) -> None:
        if not self._is_direct or self._direct_size is not None:
            return
        if not self._open or self._is_volatile:
            return self._continue_in_task()
        session, number, answers = self._open
        if session.error or session.limit.size < math.inf or not answers.empty():
            return self._continue_in_task()
        while self._waiting:
            size = self._next_batch()
            self._number_batch()
            if self._batch:
                self._direct_size = size
                return self._write_batch(session, number, size)
        self._is_direct = False

    def _hear(self, answers: asyncio.Queue[Any], answer: Any) -> None:
        is_awaited = self._is_direct and self._direct_size is not None and hasattr(answer, "first_offset")
        if not (is_awaited and answer.first_sequence == self._first and answer.count == len(self._batch)):
            answers.put_nowait(answer)
            return self._continue_in_task()
        for offset, entry in enumerate(self._batch, answer.first_offset):
            entry.stored.set_result(f"{self.topic}@{offset}")
        self._cluster.outages.has_reached_broker = True
        self._last = self._first + len(self._batch) - 1
        self._batch, self._direct_size = [], None
        self._is_direct = bool(self._waiting)
        if self._is_direct:
            io_thread().defer(self._send_directly)

    def _continue_in_task(self) -> None:
        if self._is_direct:
            self._is_direct = False
            self._sending = asyncio.create_task(self._run())

    async def close(self) -> None:
        self._continue_in_task()
        if self._sending:
            await cancel(self._sending)
        for entry in (*self._batch, *self._waiting):
            entry.stored.set_exception(DanubeError("the client was closed; the message may still be stored"))
        self.detach()

    async def wait_until_idle(self) -> None:
        self._continue_in_task()
        if self._sending:
            await asyncio.wait([self._sending])

    def drain(self) -> list[Entry]:
        """Detaches an idle producer and returns its remaining messages, in order. None of them is stored."""
        self.detach()
        unsent = list(self._waiting)
        self._waiting.clear()
        return unsent

    def detach(self) -> None:
        if self._open:
            (session, number, _), self._open = self._open, None
            del session.listeners[number]
            session.frame().close_producers.add(producer=number)

    async def attach(self, purpose: Purpose) -> tuple[Session, int, asyncio.Queue[Any]]:
        """Opens it, and makes its topic if that is not there, or not any more."""
        owner, self._owner = self._owner, None
        if owner and owner.connect_url:
            session = await self._cluster.session_with(owner)
        else:
            if purpose in QUEUED:
                await self._cluster.queue(self.topic)
            session = await self._cluster.session(self.topic)
        await self._attach_to(session, purpose, bool(self._batch), "LOCATE_NEVER")
        if self._open is None:
            raise Away(f"the broker did not open a producer for {self.topic}")
        return self._open

    def is_attached(self) -> bool:
        return self._open is not None

    async def attach_or_locate(self, purpose: Purpose) -> list[Any] | None:
        """Sends one open request. Unless that attaches it, returns the partitions' owners, or None if a lookup is needed.

        After None it must not be used: a late open could fence its name.
        """

        async def ask(session: Session) -> list[Any]:
            attaching = asyncio.create_task(self._attach_to(session, purpose, True, "LOCATE_IF_NEEDED"))
            try:
                await asyncio.wait([attaching])
            except asyncio.CancelledError:
                attaching.add_done_callback(self._discard)
                raise
            return attaching.result()

        return await self._cluster.ask_bootstrap(ask)

    def _discard(self, attaching: asyncio.Task[Any]) -> None:
        if not attaching.cancelled() and not attaching.exception():
            self.detach()

    async def _attach_to(self, session: Session, purpose: Purpose, warns: bool, locate: str) -> list[Any]:
        if session.error:
            raise session.error
        number, answers = next(session.numbers), asyncio.Queue[Any]()
        session.listeners[number] = partial(self._hear, answers)
        self._open = session, number, answers
        delivery = "NON_RELIABLE" if purpose is Purpose.REPLY else "RELIABLE"
        session.frame().open_producers.add(
            producer=number,
            topic=self.topic,
            producer_name=self._name,
            delivery=delivery,
            locate=locate,
            task_queue=purpose in QUEUED,
            partition_count=self._routing.count if self._routing else 0,
        )
        opened = await answers.get()
        if hasattr(opened, "partitions"):
            self._open = None
            del session.listeners[number]
            return list(opened.partitions)
        if not hasattr(opened, "last_sequence"):
            raise self._failed(opened)
        self._last, self._is_volatile = opened.last_sequence, opened.is_volatile
        if opened.warning and warns and purpose is not Purpose.REPLY:
            log.warning("%s", opened.warning)
        return []

    def _next_batch(self) -> int:
        """Takes the next batch from the waiting messages, and returns its size."""
        self._batch, self._first, size = [], 0, 0
        self._is_in_doubt = False
        may_resend = False
        while self._waiting and len(self._batch) < BATCH_LEN and size < FRAME_LEN:
            if self._waiting[0].may_reencode:
                may_resend = True
            elif may_resend and self._waiting[0].message.HasField("schema_id"):
                # It would overtake an earlier message that has to be sent again.
                break
            self._batch.append(self._waiting.popleft())
            size += self._batch[-1].size
        return size

    def _number_batch(self) -> None:
        """Numbers a batch of which nothing is stored, and leaves out the messages whose callers have given up."""
        self._batch, self._first = [entry for entry in self._batch if not entry.stored.done()], self._last + 1

    def _write_batch(self, session: Session, number: int, size: int) -> None:
        messages = [entry.message for entry in self._batch]
        session.frame(size).batches.add(producer=number, first_sequence=self._first, messages=messages)

    async def _run(self) -> None:
        while self._waiting or self._direct_size is not None:
            size = self._next_batch() if self._direct_size is None else self._direct_size
            try:
                await self._cluster.persistently(lambda: self._publish(size), self.topic)
                await self._requeue_outdated()
            except _PartitionsChanged:
                break
            except Exception as error:
                for entry in self._batch:
                    entry.stored.set_exception(error)
        self._batch = []

    async def _requeue_outdated(self) -> None:
        outdated = [entry for entry in self._batch if entry.outdated_by and not entry.stored.done()]
        if outdated and self._reencode:
            await self._reencode(outdated)
            for entry in reversed(outdated):
                entry.may_reencode, entry.outdated_by = False, None
                self._waiting.appendleft(entry)

    async def _publish(self, size: int) -> None:
        was_sent, self._direct_size = self._direct_size is not None, None
        if was_sent and self._open:
            return await self._await_answers(self._open[2], was_connected=True)
        if all(entry.stored.done() for entry in self._batch):
            return
        if self._is_volatile and any(entry.purpose is Purpose.TASK for entry in self._batch):
            # The topic may have been replaced by a queue since it was opened.
            self.detach()
        session, number, answers = self._open or await self._attach_for_batch()
        if self._is_volatile:
            self._refuse_tasks()
        if not 0 < self._first <= self._last:
            if session.limit.size < math.inf:
                size = self._fit_batch(session.limit)
            self._number_batch()
        if self._batch:
            self._write_batch(session, number, size)
        await self._await_answers(answers, was_connected=not session.error)

    async def _await_answers(self, answers: asyncio.Queue[Any], was_connected: bool) -> None:
        unanswered = dict(enumerate(self._batch, self._first))
        while unanswered:
            answer = await answers.get()
            if self._routing and getattr(answer, "reason_code", None) == PARTITIONS_ADDED:
                self._waiting.extendleft(reversed(self._batch))
                self._routing.on_outdated()
                raise _PartitionsChanged
            is_stored = hasattr(answer, "first_offset")
            if not is_stored and getattr(answer, "refusal", None) != INVALID:
                # MOVED means that the messages did not reach the log. After RETRY or a lost session, they may have.
                is_all_moved = getattr(answer, "refusal", None) == MOVED and answer.count == len(self._batch)
                if was_connected and not is_all_moved:
                    self._is_in_doubt = True
                raise self._failed(answer)
            for index in range(answer.count):
                entry = unanswered.pop(answer.first_sequence + index, None)
                if entry is None or entry.stored.done():
                    continue
                if is_stored:
                    entry.stored.set_result(f"{self.topic}@{answer.first_offset + index}")
                else:
                    self._note_invalid(entry, refusal_of(answer.reason, answer.reason_code))
        self._last = self._first + len(self._batch) - 1

    def _note_invalid(self, entry: Entry, refusal: Refused) -> None:
        self._on_invalid()
        # The refusal of a repeat does not show that the message was not stored before.
        is_repeat = self._first <= self._last
        if entry.may_reencode and not is_repeat and concerns_schema(refusal):
            entry.outdated_by = refusal
        elif not entry.outdated_by:
            entry.stored.set_exception(refusal)

    async def _attach_for_batch(self) -> tuple[Session, int, asyncio.Queue[Any]]:
        try:
            return await self.attach(self._batch[0].purpose)
        except Refused as error:
            if not (self._on_open_refused and await self._on_open_refused(self.topic)):
                raise
            if self._is_in_doubt:
                for entry in self._batch:
                    entry.stored.set_exception(error)
            else:
                self._waiting.extendleft(reversed(self._batch))
            raise _PartitionsChanged from None

    def _fit_batch(self, limit: BodyLimit) -> int:
        """Refuses what a proxy would never accept, and puts back what exceeds one frame. Returns the remaining size."""
        size = 0
        for index, entry in enumerate(self._batch):
            if refusal := limit.refusal(entry.size):
                entry.stored.set_exception(Refused(f"cannot publish to {self.topic}: {refusal}"))
            elif size and size + entry.size > limit.frame_len:
                self._waiting.extendleft(reversed(self._batch[index:]))
                del self._batch[index:]
                break
            else:
                size += entry.size
        return size

    def _refuse_tasks(self) -> None:
        topic = PARTITION.sub("", self.topic)
        reason = (
            f"topic {topic} keeps nothing, so the task could be lost; delete it and run "
            f"`danube ctl topics create {topic} --intent task_queue`, or use `publish` for messages that may be lost"
        )
        for entry in self._batch:
            if entry.purpose is Purpose.TASK:
                entry.stored.set_exception(Refused(reason))

    def _failed(self, answer: Any) -> Exception:
        self.detach()
        if isinstance(answer, Exception):
            return answer
        return Away(answer.reason) if answer.refusal in PASSING else refusal_of(answer.reason, answer.reason_code)
