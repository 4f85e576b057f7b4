"""Plain consumption of a topic, with explicit acks."""

import time
from collections import deque
from collections.abc import Callable, Mapping
from datetime import date
from functools import cached_property
from typing import TYPE_CHECKING, Any, Literal, Self, TypedDict

from ._consumer import Consumer, unique_name
from ._errors import DanubeError, LeaseLost
from ._lease import Lease, Leases
from ._message import unix_ms, whole
from ._producer import Purpose, create_topic
from ._session import Queue
from ._transport.io import Promise, on_io, spawn
from ._values.codec import decode_labelled
from ._values.duration import Duration, millis, seconds
from ._values.schema import Schema
from ._workers.outcome import encodable

if TYPE_CHECKING:
    from ._client import Client

_TYPES = {"shared": "SHARED", "exclusive": "EXCLUSIVE", "failover": "FAILOVER", "keyshared": "KEY_SHARED"}
PREFETCH_MAX = 10_000


class SubscribeOptions(TypedDict, total=False):
    type: Literal["shared", "exclusive", "failover", "key_shared"]
    start: str | int | date
    """Where a new subscription starts: "earliest", "latest", an offset or a time."""
    data_type: Any
    prefetch: int


class _Closed(DanubeError):
    """Ends the iteration over a subscription."""


class Message:
    """A delivered message. It is delivered again unless it is acknowledged within the subscription's ack timeout."""

    def __init__(self, client: "Client", lease: Lease, data_type: Any, schema: Schema | None) -> None:
        self._client, self._lease, self._data_type, self._schema = client, lease, data_type, schema
        self.topic, self.offset = lease.topic, lease.offset
        self.id = f"{lease.topic}@{lease.offset}"
        self.attempt = lease.range["attempt"]
        self.payload: bytes = lease.message.payload
        self.key: str | None = lease.message.routing_key or None
        self.attributes: Mapping[str, str] = dict(lease.message.attributes)

    @cached_property
    def data(self) -> Any:
        """The decoded payload. Raises `InvalidPayload`."""
        return decode_labelled(self.payload, self.attributes, self._data_type, self._schema)

    async def ack(self) -> bool:
        """Finishes the message durably. Returns False if the delivery had ended, so that the message may come again."""
        return await self._settle(lambda settle: settle.acks.add(**self._lease.range))

    async def nack(self, reason: str = "", *, delay: Duration = 0) -> bool:
        """Fails this delivery. The subscription's failure policy decides what follows."""
        nack = {"range": self._lease.range, "reason": encodable(reason)[:1024], "delay_ms": millis(delay)}
        return await self._settle(lambda settle: settle.nacks.add(**nack))

    async def _settle(self, add: Callable[[Any], object]) -> bool:
        async def settle() -> bool:
            try:
                await self._lease.say(add)
            except LeaseLost:
                return False
            self._lease.end()
            return True

        return await self._client._within(f"the settlement of {self.id}", on_io(settle(), self._client._timeout_s))


class _Deliveries(Leases):
    def joined(self, queue: Queue) -> None:
        """Drops the topic's earlier deliveries. Unlike a worker's leases, they end with their session."""
        self.queues[queue.topic] = queue
        for lease in [lease for lease in self.held.values() if lease.topic == queue.topic]:
            lease.lose()


class Subscription:
    """Receives messages within an `async with` block. Unacknowledged messages are released when the block ends."""

    def __init__(self, client: "Client", topic: str, name: str, options: SubscribeOptions) -> None:
        if unknown := options.keys() - SubscribeOptions.__optional_keys__:
            raise TypeError(f"`{unknown.pop()}` is no option; there are {', '.join(SubscribeOptions.__annotations__)}")
        kind = _TYPES.get(options.get("type", "shared").lower().replace("_", "").replace("-", ""))
        if kind is None:
            raise ValueError(f"{options['type']!r} is not shared, exclusive, failover or key_shared")
        self._data_type, self._prefetch = options.get("data_type", Any), whole(options.get("prefetch", 100))
        if not 1 <= self._prefetch <= PREFETCH_MAX:
            raise ValueError(f"prefetch is {self._prefetch}; it must be from 1 to {PREFETCH_MAX}")
        self._client, self._backend, self._topic = client, client._backend(), topic
        self._fields = {"subscription": name, "type": kind, "start": _position(whole(options.get("start")))}
        self._leases = _Deliveries(self._delivered)
        self._consumer: Consumer | None = None
        # Credit bounds both: deliveries that wait for their schema, and messages that `receive` can take from any thread.
        self._arrived: deque[Lease] = deque()
        self._ready: deque[Message] = deque()
        self._receivers: list[Promise] = []
        self._error: Exception | None = DanubeError("the subscription is not open; use it in a `with` block")

    async def __aenter__(self) -> Self:
        await self._client._within(f"the subscription to {self._topic}", on_io(self._open(), self._client._timeout_s))
        return self

    async def __aexit__(self, *_: object) -> None:
        await on_io(self._close())

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message:
        try:
            return await self.receive()
        except _Closed:
            raise StopAsyncIteration from None

    async def receive(self, *, timeout: Duration | None = None) -> Message:
        """Returns the next message. No message is lost if the call times out or is cancelled."""
        deadline = None if timeout is None else time.monotonic() + seconds(timeout)
        while not self._error:
            try:
                message = self._ready.popleft()
            except IndexError:
                message = None
            if message is None:
                promise = Promise()
                self._backend.io.post(self._notify, promise)
                await promise.wait(None if deadline is None else max(0, deadline - time.monotonic()))
            else:
                self._backend.io.post(message._lease.hand_over)
                if not message._lease.is_lost:
                    return message
        raise self._error

    async def _open(self) -> None:
        cluster, topic = self._backend.cluster, self._topic
        self._error = None
        self._consumer = Consumer(cluster, self._leases, self._prefetch, consumer_name=unique_name(), **self._fields)
        self._consumer.ended.add_done_callback(lambda ended: self._fail(ended.result()))
        try:
            await self._consumer.follow(topic, [topic] if "*" in topic else await create_topic(cluster, topic, Purpose.MESSAGE))
        except BaseException:
            await self._close()
            raise

    async def _close(self) -> None:
        self._fail(_Closed("the subscription is closed"))
        if self._consumer:
            await self._consumer.close()
        self._leases.lose_all()
        self._ready.clear()

    def _fail(self, error: Exception) -> None:
        self._error = error
        self._notify()

    def _delivered(self, lease: Lease) -> None:
        self._arrived.append(lease)
        if len(self._arrived) == 1:
            spawn(self._prepare())

    async def _prepare(self) -> None:
        try:
            while self._arrived:
                message = self._arrived[0].message
                schema = await self._backend.registry.of_message(message) if message.HasField("schema_id") else None
                self._ready.append(Message(self._client, self._arrived.popleft(), self._data_type, schema))
                self._notify()
        except Exception as error:
            self._fail(error)

    def _notify(self, *new: Promise) -> None:
        self._receivers = [promise for promise in (*self._receivers, *new) if not promise.done()]
        if self._ready or self._error:
            for promise in self._receivers:
                promise.set_result(None)


def _position(start: str | int | date | None) -> dict[str, int] | None:
    if start is None:
        return None
    if isinstance(start, int):
        return {"offset": start}
    if isinstance(start, str) and start.lower() in ("earliest", "latest"):
        return {start.lower(): True}
    return {"time": unix_ms(start)}
