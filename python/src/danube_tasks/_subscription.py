"""Consumption of a topic in a loop, with explicit or automatic acks."""

import asyncio
import threading
import time
from collections.abc import Mapping, Sequence
from datetime import date
from functools import cached_property, partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, TypedDict

from ._consumer import unique_name
from ._consuming.delivery import Delivery, State
from ._consuming.fields import MessageFields
from ._consuming.inbox import Inbox
from ._consuming.membership import Membership
from ._consuming.options import SubscriptionType, consumer_fields
from ._errors import DanubeError
from ._message import whole
from ._messaging.reading import ReaderSchemas
from ._transport.io import Promise, log, on_io
from ._values.codec import decode_labelled
from ._values.duration import Duration, millis, seconds
from ._values.versions import ReaderVersion, checked_reader_version
from ._workers.outcome import encodable, of_exception

if TYPE_CHECKING:
    from ._client import Client

PREFETCH_MAX = 10_000
_LOOP_ENDED = "the loop ended before the message was acknowledged"


class SubscribeOptions(TypedDict, total=False):
    type: SubscriptionType
    """The type of a new subscription. One of another type refuses the loop. The default, "keep", accepts any."""
    start: str | int | date
    """Where a new subscription starts: "earliest", "latest", an offset or a time."""
    data_type: Any
    reader_version: ReaderVersion | None
    """The version of a message's schema in which `data` is returned. The default is the version that has written it."""
    prefetch: int
    key_filters: Sequence[str]
    """With the type key_shared, the routing keys that this consumer accepts, such as "eu-*"."""
    auto_ack: bool
    """Whether asking for the next message acknowledges the last one. It waits for the broker only after a retry."""


class _Closed(DanubeError):
    """Ends the iteration over a subscription."""


class Message(MessageFields):
    """A delivered message. It is delivered again unless it is acknowledged within the subscription's ack timeout."""

    def __init__(self, subscription: "Subscription", delivery: Delivery) -> None:
        self._subscription = subscription
        self._delivery = delivery
        self._message = message = delivery.message
        self.topic, self.offset = delivery.queue.topic, delivery.offset
        self.id = f"{self.topic}@{self.offset}"
        self.attempt = delivery.attempt
        self.payload: bytes = message.payload
        self.key = message.routing_key or None
        self.attributes: Mapping[str, str] = dict(message.attributes)

    @cached_property
    def data(self) -> Any:
        """The decoded payload. Raises `InvalidPayload`."""
        return decode_labelled(self.payload, self.attributes, self._subscription._data_type, self._delivery.schema)

    async def ack(self) -> bool:
        """Finishes the message durably. Returns False if the delivery had ended, so that the message may come again."""
        return await self._settle(None)

    async def nack(self, reason: str = "", *, delay: Duration = 0) -> bool:
        """Fails this delivery. If it has a retry left, it comes again after `delay`, by default after the policy's backoff."""
        return await self._settle({"reason": encodable(reason)[:1024], "delay_ms": millis(delay)})

    async def _settle(self, nack: dict[str, Any] | None) -> bool:
        subscription = self._subscription
        client = subscription._client
        promise = Promise()
        self._delivery.is_answered = True
        settled = promise.wait(client._timeout_s, partial(subscription._inbox.reporter.settle, self._delivery, nack, promise))
        is_accepted: bool = await client._within(f"the settlement of {self.id}", settled, backend=subscription._backend)
        return is_accepted


class Subscription:
    """Receives messages within an `async with` block.

    Leaving the block with one unsettled message fails that message. With several, none uses an attempt, and they come again
    one at a time. A shutdown, by `KeyboardInterrupt`, `SystemExit` or a cancellation, fails none.

    A loop that stays away from `receive` for a whole ack timeout leaves its messages to other consumers until it is back.
    """

    def __init__(self, client: "Client", topic: str, name: str, options: SubscribeOptions) -> None:
        if unknown := options.keys() - SubscribeOptions.__optional_keys__:
            raise TypeError(f"`{unknown.pop()}` is no option; there are {', '.join(SubscribeOptions.__annotations__)}")
        self._fields = consumer_fields(options.get("type") or None, options.get("start"), options.get("key_filters"))
        self._fields.update(subscription=name, consumer_name=unique_name(), reports_starts=True, isolates_suspects=True)
        self._fields["has_other_topics"] = "*" in topic
        self._data_type, self._prefetch = options.get("data_type", Any), whole(options.get("prefetch", 100))
        if not 1 <= self._prefetch <= PREFETCH_MAX:
            raise ValueError(f"prefetch is {self._prefetch}; it must be from 1 to {PREFETCH_MAX}")
        self._acks_automatically = options.get("auto_ack", False)
        if self._acks_automatically not in (True, False):
            raise TypeError(f"auto_ack is {self._acks_automatically!r}; it must be True or False")
        schemas = ReaderSchemas(checked_reader_version(options.get("reader_version")))
        self._client, self._backend, self._topic = client, client._backend(), topic
        self._inbox = Inbox(self._backend, self._prefetch, schemas)
        self._membership: Membership | None = None
        # With `auto_ack`, the message that the next `receive` acknowledges.
        self._last: Delivery | None = None
        # With `auto_ack`, a `receive` holds this lock.
        self._receiving = threading.Lock()

    async def __aenter__(self) -> Self:
        await self._client._within(f"the subscription to {self._topic}", on_io(self._open(), self._client._timeout_s))
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        failure = None
        if isinstance(error, Exception):
            failure = of_exception(error).reason
        elif error is None or isinstance(error, GeneratorExit):
            failure = _LOOP_ENDED
        await on_io(self._close(failure))

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message:
        try:
            return await self.receive()
        except _Closed:
            raise StopAsyncIteration from None

    async def receive(self, *, timeout: Duration | None = None) -> Message:
        """Returns the next message. No message is lost if the call times out or is cancelled."""
        with self._inbox.attention:
            return await self._receive(None if timeout is None else time.monotonic() + seconds(timeout))

    async def _receive(self, deadline: float | None) -> Message:
        if not self._acks_automatically:
            return Message(self, await self._next(deadline))
        if self._receiving.locked():
            raise DanubeError("with auto_ack, a subscription has one reader; give each its own, or call `ack`")
        with self._receiving:
            if self._last and not isinstance(self._inbox.error, _Closed):
                self._inbox.ack_automatically(self._last)
            self._last = None
            message = Message(self, await self._next(deadline))
            self._last = message._delivery
            return message

    async def _next(self, deadline: float | None) -> Delivery:
        inbox = self._inbox
        while not inbox.error:
            if delivery := inbox.take():
                return delivery
            promise = Promise()
            timeout_s = None if deadline is None else max(0, deadline - time.monotonic())
            await promise.wait(timeout_s, partial(self._backend.io.post, inbox.wait, promise))
        raise inbox.error

    async def _open(self) -> None:
        self._inbox.error = self._last = None
        self._inbox.attention.is_absent = False
        self._membership = Membership(self._backend.cluster, self._inbox, self._topic, self._prefetch, self._fields)
        try:
            with self._inbox.attention:
                await self._membership.open()
        except BaseException:
            await self._close(None)
            raise

    async def _close(self, failure: str | None) -> None:
        inbox = self._inbox
        inbox.fail(_Closed("the subscription is closed"))
        inbox.reporter.flush()
        if failure is not None:
            self._fail_in_hand(failure)
        try:
            if self._acks_automatically:
                await self._wait_for_outcomes()
        finally:
            try:
                # The broker handles the outcomes that were sent before it releases the rest.
                if self._membership:
                    await self._membership.close()
            finally:
                inbox.close()

    def _fail_in_hand(self, reason: str) -> None:
        reporter = self._inbox.reporter
        in_hand = self._inbox.in_state(State.IN_HAND)
        if len(in_hand) == 1:
            reporter.settle(in_hand[0], {"reason": reason}, None)
            reporter.flush()
        else:
            reporter.suspect(in_hand)

    async def _wait_for_outcomes(self) -> None:
        settling = self._inbox.in_state(State.SETTLING)
        promises = [Promise() for _ in settling]
        for delivery, promise in zip(settling, promises, strict=True):
            delivery.waiters += (promise,)
        try:
            async with asyncio.timeout(self._client._timeout_s):
                is_confirmed = all([await promise.wait() for promise in promises])
        except TimeoutError:
            is_confirmed = False
        if not is_confirmed:
            log.warning("the broker has not accepted the last acks on %s, so those messages may come again", self._topic)
