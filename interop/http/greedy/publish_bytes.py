"""A native producer that sends faster than the log is written."""

import itertools

from greedy import MIB, Case, Tenant
from greedy._clients import NativeStream, batch, open_producer


class PublishBytes(Case):
    limit = MIB // 2
    config = {"storage": {"flush_interval_ms": 200}}
    waits = True

    def exhaust(self, greedy: Tenant) -> None:
        stream = NativeStream(greedy)
        stream.send(open_producer(1, greedy.queue))
        next(stream.replies)
        stream.unsent.put(batch(1, sequence, bytes(32 << 10)) for sequence in itertools.count(1))

    def use(self, quiet: Tenant) -> None:
        quiet.api.publish(quiet.queue, bytes(64 << 10))
