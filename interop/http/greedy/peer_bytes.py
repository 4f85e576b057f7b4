"""Descriptions of a topic that keep the large result of its first partition, while the broker of the last is down."""

import grpc
from brokers import TIMEOUT_S

from greedy import MIB, Case, Tenant
from greedy._clients import NativeStream, field, keep_calling

TOPIC = "/greedy/wide"
KEY_SHARED = 3
#: Their key filters make a result of 1 MiB, which counts twice.
CONSUMERS = 16
#: A few more than fit in the share.
CALLS = 20
#: A call works on 16 partitions at a time, so its wait of a second for the last begins only when it has the large result.
PARTITIONS = 17


def describe(tenant: Tenant, channel: grpc.Channel, topic: str) -> grpc.Future:
    return channel.unary_unary("/danube.control.v1.Control/DescribeTopic").future(field(1, topic), TIMEOUT_S, tenant.metadata)


class PeerBytes(Case):
    limit = None
    config = {"limits": {"request_bytes": 2 * MIB}}
    cluster = True

    def metric(self, name: str) -> int:
        """Takes a quarter of the limit for idle, because the brokers' own connections and calls come and go."""
        value = super().metric(name)
        return 0 if name == "used" and value < super().metric("capacity") / 4 else value

    def remedy(self) -> str:
        return "for calls between brokers; try again later, or raise the setting limits.request_bytes"

    def prepare(self, greedy: Tenant, quiet: Tenant) -> None:
        stored = ["--dispatch-strategy", "reliable", "--persistence", "wal"]
        self.broker.ctl("topics", "create", TOPIC, "--partitions", PARTITIONS, *stored)
        first = f"{TOPIC}-part-0"
        stream = NativeStream(greedy)
        filters = b"".join(field(5, f"{number:x>255}") for number in range(256))
        for consumer in range(1, CONSUMERS + 1):
            options = field(1, consumer) + field(2, f"s{consumer}") + field(3, "consumer") + field(4, KEY_SHARED) + filters
            stream.send(field(4, options) + field(5, field(1, consumer) + field(2, first)))
        stream.read_until(first.encode(), CONSUMERS)
        victim = self.brokers[2]
        node = next(line.split()[0] for line in self.broker.ctl("brokers", "list").splitlines() if victim.grpc in line)
        self.broker.ctl("brokers", "activate", "--broker-id", node)
        self.broker.ctl("topics", "unload", f"{TOPIC}-part-{PARTITIONS - 1}")
        victim.kill()

    def exhaust(self, greedy: Tenant) -> str:
        channel = greedy.channel()

        def call_together() -> str | None:
            """Starts all calls at once, so that their waits overlap on a slow machine too."""
            calls = [describe(greedy, channel, TOPIC) for _ in range(CALLS)]
            errors = [call.exception() for call in calls]
            assert all(errors), "all partitions are served"
            return next((error.details() for error in errors if "limits." in error.details()), None)

        return keep_calling(greedy, 1, call_together)

    def use(self, quiet: Tenant) -> None:
        assert quiet.queue.encode() in describe(quiet, quiet.channel(), quiet.queue).result()
