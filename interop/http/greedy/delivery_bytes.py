"""Many consumers of a backlog that take no message."""

from brokers import wait_until

from greedy import MIB, Case, Tenant
from greedy._clients import NativeStream, credit, join

CONSUMERS = 30


class DeliveryBytes(Case):
    limit = 24 * MIB

    def prepare(self, greedy: Tenant, quiet: Tenant) -> None:
        for _ in range(16):
            greedy.api.publish(greedy.queue, bytes(MIB // 2))

    def exhaust(self, greedy: Tenant) -> str:
        stream = NativeStream(greedy)
        stream.send(*(join(consumer, greedy.queue) for consumer in range(1, CONSUMERS + 1)))
        stream.read_until(greedy.queue.encode(), CONSUMERS)

        def describe() -> str:
            return self.broker.ctl("topics", "describe", greedy.queue, "--output", "json")

        wait_until(lambda: "limits." in describe(), "a subscription names the limit")
        return describe()

    def use(self, quiet: Tenant) -> None:
        """Reads a backlog that is larger than what the greedy tenant has left."""
        topic = quiet.create_queue("backlog")
        for _ in range(24):
            quiet.api.publish(topic, b"marker".ljust(MIB // 4))
        stream = NativeStream(quiet)
        stream.send(join(1, topic), credit(1, 100))
        stream.read_until(b"marker", 24)
