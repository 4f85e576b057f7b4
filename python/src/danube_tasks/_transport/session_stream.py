"""Carries the frames of a native stream, within what a reverse proxy allows.

A proxy may limit the size of a request, and cuts a longer one without saying why. So the stream is ended just before that:
the broker then answers all that was sent, and the rest is repeated in the next stream.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress

from .._errors import DanubeError
from .._wire import ClientFrame
from .grpc import Channel, Stream
from .io import log, spawn
from .proxy import Doubtful, believed

# The interval between heartbeats, in seconds. nginx ends a call that has no data for 60 s in either direction.
HEARTBEAT_S = 15.0
# How long the broker may take to answer the last frames of a stream that has reached the proxy's size limit, in seconds.
DRAIN_S = 5.0
# How long a stream that has reached the proxy's size limit stays open for the `before_end` callbacks, in seconds.
BEFORE_END_S = 5.0
# A stream probes the proxy's request size limit only if it sends more than this many bytes.
_UNMEASURED_LEN = 16 << 10
_LAST_FRAME_LEN = 1 << 10
# The heartbeat closes producer 0, which never exists. Every release of the broker confirms that, and does nothing else.
_HEARTBEAT: bytes = ClientFrame(close_producers=[{"producer": 0}]).SerializeToString()


class SessionStream:
    """The gRPC stream of one `Session`. `ended` resolves to its error, or to None."""

    def __init__(self, channel: Channel, stream: Stream, metadata: list[tuple[str, str]]) -> None:
        self.call, self.limit = stream, channel.body_limit
        self.is_full = False
        self.last_frame: Callable[[], bytes] = bytes
        # For each consumer, a callback that is awaited before the stream closes to stay under a proxy's request size limit.
        self.before_end: dict[int, Callable[[], Awaitable[None]]] = {}
        self._loop = asyncio.get_running_loop()
        self.ended: asyncio.Future[DanubeError | None] = self._loop.create_future()
        self._channel, self._metadata = channel, metadata
        self._size_max = self.limit.size if self.limit.is_current else None
        # The frames that wait until the proxy's size limit is measured. Each has a sender that waits for its response.
        self._held: deque[bytes] = deque()
        self._timer = self._loop.call_later(HEARTBEAT_S, self._beat)
        stream.ended.add_done_callback(lambda ended: self._end(ended.result()))

    def send(self, frame: bytes) -> None:
        if not self.call.proxy:
            return self.call.send_at_once(frame)
        if self.is_full:
            return
        size = self.call.sent_len + len(frame) + _LAST_FRAME_LEN
        if self._held:
            self._held.append(frame)
        elif self._size_max is None and size > _UNMEASURED_LEN:
            self._held.append(frame)
            spawn(self._measure())
        elif self._size_max is not None and size > self._size_max:
            self.is_full = True
            self._timer.cancel()
            spawn(self._half_close())
        else:
            self.call.send(frame)

    async def _half_close(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(BEFORE_END_S):
                await asyncio.gather(*(prepare() for prepare in self.before_end.values()), return_exceptions=True)
        if not self.call.ended.done():
            self.call.send(self.last_frame(), is_last=True)
            self._timer = self._loop.call_later(DRAIN_S, self.call.cancel)

    async def _measure(self) -> None:
        try:
            await self._channel.measure_body_limit(self.call.proxy, self._metadata)
        except DanubeError as error:
            log.debug("cannot measure the proxy's limit on requests: %s", error)
        self._size_max = self.limit.size
        held, self._held = self._held, deque()
        for frame in held:
            self.send(frame)

    def _beat(self) -> None:
        if self.call.proxy or not self.call.answered.is_set():
            self._timer = self._loop.call_later(HEARTBEAT_S, self._beat)
            self.send(_HEARTBEAT)

    def _end(self, error: DanubeError | None) -> None:
        self._timer.cancel()
        if error:
            # The proxy may have cut the stream because its size limit has changed, so the limit is measured again.
            self.limit.expire()
        if isinstance(error, Doubtful):
            spawn(self._verify(error))
        else:
            self.ended.set_result(error)

    async def _verify(self, refusal: Doubtful) -> None:
        try:
            await self._channel.require_broker(refusal, self._metadata)
            await self._channel.greet(self._metadata)
        except DanubeError as error:
            self.ended.set_result(believed(error))
        else:
            self.ended.set_result(None)
