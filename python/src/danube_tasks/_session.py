"""One stream to one broker, for all producers and consumers of a client (docs/protocol.md).

Whatever is said within one turn of the event loop goes in one frame. Law: whoever waits for the broker hears when the
stream has ended.
"""

import asyncio
import itertools
from collections import deque
from collections.abc import Callable
from typing import Any, Protocol
from weakref import WeakKeyDictionary

from ._errors import Away, DanubeError
from ._transport.grpc import SESSION_BROKER
from ._transport.io import io_thread, log
from ._transport.session_stream import SessionStream
from ._wire import BrokerFrame, ClientFrame

# What each entry of a settlement counts as, so that a frame has fewer than the 10,000 that the broker accepts.
ENTRY_LEN = 128


class Receiver(Protocol):
    """Whoever has the messages of a consumer."""

    def joined(self, queue: "Queue") -> None: ...
    def delivered(self, queue: "Queue", deliveries: Any) -> None: ...
    def revoked(self, queue: "Queue", stale: Any) -> None: ...


class Account(Protocol):
    """Manages the credit of a consumer that opens without any."""

    def joined(self) -> None: ...
    def withdrawn(self) -> None: ...
    def demanded(self) -> None: ...
    def closed(self) -> None: ...


class Session:
    def __init__(self, url: str, stream: SessionStream) -> None:
        self.error: DanubeError | None = None
        self.numbers = itertools.count(1)
        # By the number of a producer or a consumer: who hears its answers, and at last the session's error.
        self.listeners: dict[int, Callable[[Any], None]] = {}
        self.receivers: dict[int, Receiver] = {}
        self.accounts: dict[int, Account] = {}
        self.settling: dict[int, asyncio.Future[Any]] = {}
        # By the id of a `Queue.request`: the function that gets its answer.
        self.requests: dict[int, Callable[[Any], None]] = {}
        # By the answer of a settlement: why its steps or output were not stored.
        self.refusals: WeakKeyDictionary[asyncio.Future[Any], Any] = WeakKeyDictionary()
        # By the answer of a settlement: the reason code of its failure.
        self.failure_codes: WeakKeyDictionary[asyncio.Future[Any], str] = WeakKeyDictionary()
        self._queues: dict[int, Queue] = {}
        self._frames: deque[Any] = deque()
        self._frame_len = 0
        self._stream, self.limit = stream, stream.limit
        self.before_end = stream.before_end
        stream.last_frame = self._last_frame
        stream.call.on_message = lambda message: self._take(BrokerFrame.FromString(message))
        stream.ended.add_done_callback(lambda ended: self._end(ended.result() or Away(f"the session with {url} has ended")))

    @property
    def broker_url(self) -> str:
        """The broker's own URL. Empty until it has answered."""
        return self._stream.call.headers.get(SESSION_BROKER, b"").decode()

    async def headers(self) -> dict[bytes, bytes]:
        await self._stream.call.answered.wait()
        return self._stream.call.headers

    def cancel(self) -> None:
        self._stream.call.cancel()

    def frame(self, size: int = 0) -> Any:
        """The frame to which something of about `size` bytes is added."""
        if not self._frames or (self._frame_len and self._frame_len + size > self.limit.frame_len):
            self._frames.append(ClientFrame())
            self._frame_len = 0
            io_thread().defer(self._write)
        self._frame_len += size
        return self._frames[-1]

    def grant(self, consumer: int, messages: int) -> None:
        credits = self.frame().credits
        if credits and credits[-1].consumer == consumer:
            credits[-1].messages += messages
        else:
            credits.add(consumer=consumer, messages=messages)

    def close_account(self, consumer: int) -> None:
        self.before_end.pop(consumer, None)
        if account := self.accounts.pop(consumer, None):
            account.closed()

    def _end(self, error: DanubeError) -> None:
        self.error = error
        for consumer in list(self.accounts):
            self.close_account(consumer)
        for listener in list(self.listeners.values()):
            listener(error)
        for answer in self.settling.values():
            if not answer.cancelled():
                answer.set_result(None)
        while self.requests:
            self.requests.popitem()[1](None)
        for number in list(self._queues):
            self._end_queue(number)

    def _end_queue(self, number: int) -> None:
        if (queue := self._queues.pop(number, None)) and queue.on_end:
            queue.on_end()

    def has_queue(self, consumer: int, topic: str) -> bool:
        return any(queue.consumer == consumer and queue.topic == topic for queue in self._queues.values())

    def _write(self) -> None:
        self._stream.send(self._frames.popleft().SerializeToString())

    def _last_frame(self) -> bytes:
        """Closes the consumers that are no workers. Their deliveries end with the session, and then use no attempt."""
        closed = [{"consumer": number} for number in self.receivers if number not in self.accounts]
        return bytes(ClientFrame(close_consumers=closed).SerializeToString())

    def _take(self, frame: Any) -> None:
        # Most frames have one field, and reading an absent one costs as much as handling a present one.
        present = frame.ListFields()
        if len(present) > 1:
            present.sort(key=lambda entry: _RANKS.get(entry[0].name, 0))
        for field, values in present:
            if field.name == "settle_reason_codes":
                self._on_failure_codes(frame.settled, values)
            elif handle := _HANDLERS.get(field.name):
                for value in values:
                    handle(self, value)

    def _on_producer_answer(self, answer: Any) -> None:
        self._tell(answer.producer, answer)

    def _on_joined(self, joined: Any) -> None:
        if account := self.accounts.get(joined.consumer):
            account.joined()
        if joined.queue and (receiver := self.receivers.get(joined.consumer)):
            self._queues[joined.queue] = Queue(self, joined, receiver)
            receiver.joined(self._queues[joined.queue])
        self._tell(joined.consumer, joined)

    def _on_recall(self, recall: Any) -> None:
        if (queue := self._queues.get(recall.queue)) and queue.on_recall:
            queue.on_recall()

    def _on_warning(self, warning: Any) -> None:
        log.warning("%s", warning.text)

    def _on_deliveries(self, deliveries: Any) -> None:
        if queue := self._queues.get(deliveries.queue):
            queue.receiver.delivered(queue, deliveries)

    def _on_withdrawn(self, withdrawn: Any) -> None:
        if account := self.accounts.get(withdrawn.consumer):
            account.withdrawn()

    def _on_demand(self, demand: Any) -> None:
        if account := self.accounts.get(demand.consumer):
            account.demanded()

    def _on_refusals(self, refusals: Any) -> None:
        if answer := self.settling.get(refusals.id):
            self.refusals[answer] = refusals.refused[0]

    def _on_failure_codes(self, all_settled: Any, codes: Any) -> None:
        failed = [settled for settled in all_settled if settled.failure]
        for settled, code in zip(failed, codes):
            if answer := self.settling.get(settled.id):
                self.failure_codes[answer] = code

    def _on_settled(self, settled: Any) -> None:
        if on_answer := self.requests.pop(settled.id, None):
            return on_answer(None if settled.has_left else settled)
        if settled.stale and not settled.has_left and (queue := self._queues.get(settled.queue)):
            queue.receiver.revoked(queue, settled.stale)
        if (answer := self.settling.pop(settled.id, None)) and not answer.cancelled():
            answer.set_result(None if settled.has_left else settled)

    def _on_left(self, left: Any) -> None:
        self._end_queue(left.queue)
        self._tell(left.consumer, left)

    def _on_consumer_closed(self, closed: Any) -> None:
        for number in [number for number, queue in self._queues.items() if queue.consumer == closed.consumer]:
            self._end_queue(number)
        if not self._stream.is_full:
            self._tell(closed.consumer, closed)

    def _tell(self, number: int, answer: Any) -> None:
        if listener := self.listeners.get(number):
            listener(answer)


# The handler for each element of a `BrokerFrame`'s fields, in the order in which the fields must be processed.
_HANDLERS: dict[str, Callable[[Session, Any], None] | None] = {
    "producers_opened": Session._on_producer_answer,
    "located": Session._on_producer_answer,
    "acks": Session._on_producer_answer,
    "refusals": Session._on_producer_answer,
    "joined": Session._on_joined,
    "recalls": Session._on_recall,
    "warnings": Session._on_warning,
    "deliveries": Session._on_deliveries,
    "withdrawn": Session._on_withdrawn,
    "demands": Session._on_demand,
    "settle_refusals": Session._on_refusals,
    "settle_reason_codes": None,
    "settled": Session._on_settled,
    "left": Session._on_left,
    "consumers_closed": Session._on_consumer_closed,
}
_RANKS = {name: rank for rank, name in enumerate(_HANDLERS)}


class Queue:
    """What a consumer gets from one topic, in one session."""

    def __init__(self, session: Session, joined: Any, receiver: Receiver) -> None:
        self.session, self.receiver = session, receiver
        self.number: int = joined.queue
        self.consumer: int = joined.consumer
        self.account: Any = session.accounts.get(self.consumer)
        self.topic: str = joined.topic
        self.key_seed: bytes = joined.key_seed
        # For a receiver with a buffer: called when the broker takes that back, and when the queue has ended.
        self.on_recall: Callable[[], None] | None = None
        self.on_end: Callable[[], None] | None = None
        self._shared: tuple[Any, Any, asyncio.Future[Any]] | None = None
        self._callbacks: dict[asyncio.Future[Any], list[Callable[[Any], None]]] = {}

    def settle(self, size: int = 0, shared_size: int = 0) -> tuple[Any, asyncio.Future[Any]]:
        """A settlement to add to, and its answer: None where the queue has ended.

        What has a size may be refused for it, and so goes by itself. `shared_size` only counts towards the frame.
        """
        frame = self.session.frame(ENTRY_LEN + size + shared_size)
        if not size and self._shared and self._shared[0] is frame:
            return self._shared[1:]
        settle = frame.settles.add(queue=self.number, id=next(self.session.numbers))
        answer = self.session.settling[settle.id] = asyncio.get_running_loop().create_future()
        if not size:
            self._shared = frame, settle, answer
        return settle, answer

    def when_answered(self, answer: asyncio.Future[Any], callback: Callable[[Any], None]) -> None:
        """Passes the answer of a shared settlement to a callback. All of them cost one callback of the event loop."""
        if (callbacks := self._callbacks.get(answer)) is None:
            callbacks = self._callbacks[answer] = []
            answer.add_done_callback(self._answered)
        callbacks.append(callback)

    def _answered(self, answer: asyncio.Future[Any]) -> None:
        settled = answer.result()
        for callback in self._callbacks.pop(answer):
            callback(settled)

    def request(self, size: int, on_answer: Callable[[Any], None]) -> Any:
        """Returns a settlement of its own to fill in. Only `on_answer` gets its answer, or None if the queue has ended."""
        settle = self.session.frame(size).settles.add(queue=self.number, id=next(self.session.numbers))
        if self.session.error:
            asyncio.get_running_loop().call_soon(on_answer, None)
        else:
            self.session.requests[settle.id] = on_answer
        return settle

    def make_room(self, messages: int) -> None:
        self.session.grant(self.consumer, messages)
