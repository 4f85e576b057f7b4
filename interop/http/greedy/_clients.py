"""A native stream without generated code, and calls that a tenant keeps repeating."""

import itertools
import queue
import threading
from collections.abc import Callable, Iterable, Iterator

from brokers import TIMEOUT_S

from greedy._tenant import Tenant


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number: int, value: int | str | bytes) -> bytes:
    """Encodes one field of a Protobuf message."""
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    content = value.encode() if isinstance(value, str) else value
    return varint(number << 3 | 2) + varint(len(content)) + content


def open_producer(number: int, topic: str) -> bytes:
    return field(1, field(1, number) + field(2, topic) + field(3, f"producer-{number}"))


def batch(producer: int, sequence: int, payload: bytes) -> bytes:
    return field(2, field(1, producer) + field(2, sequence) + field(3, field(3, payload)))


def join(consumer: int, topic: str, from_earliest: bool = True) -> bytes:
    """Opens a consumer with the subscription `s<consumer>`, and gives it no credit."""
    start = field(6, field(1, 1)) if from_earliest else b""
    options = field(1, consumer) + field(2, f"s{consumer}") + field(3, "consumer") + start
    return field(4, options) + field(5, field(1, consumer) + field(2, topic))


def credit(consumer: int, messages: int) -> bytes:
    return field(6, field(1, consumer) + field(2, messages) + field(3, 1 << 40))


class NativeStream:
    """Stays open until `close`, or until the tenant's case ends."""

    def __init__(self, tenant: Tenant) -> None:
        self.unsent: queue.Queue[Iterable[bytes] | None] = queue.Queue()
        frames: Iterator[bytes] = itertools.chain.from_iterable(iter(self.unsent.get, None))
        method = tenant.channel().stream_stream("/danube.stream.v1.Stream/Session")
        self.replies = method(frames, 2 * TIMEOUT_S, tenant.metadata)
        tenant.callback(self.close)

    def send(self, *frames: bytes) -> None:
        self.unsent.put(frames)

    def read_until(self, content: bytes, times: int = 1) -> bytes:
        """Reads frames until `content` has occurred that often, and returns the last one."""
        for frame in self.replies:
            times -= frame.count(content)
            if times <= 0:
                return frame
        raise AssertionError(f"the stream ended without {content!r}")

    def close(self) -> None:
        self.unsent.put(None)
        self.replies.cancel()


def keep_calling(tenant: Tenant, threads: int, call: Callable[[], str | None]) -> str:
    """Repeats `call` on several threads until the case ends. It returns the text of a refusal, and this returns the first."""
    refusals: queue.Queue[str] = queue.Queue()
    ended = threading.Event()

    def repeat() -> None:
        while not ended.wait(0.05):
            if refusal := call():
                refusals.put(refusal)

    for _ in range(threads):
        thread = threading.Thread(target=repeat)
        thread.start()
        tenant.callback(thread.join)
    tenant.callback(ended.set)
    return refusals.get(timeout=TIMEOUT_S)
