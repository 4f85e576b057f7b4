"""Event streams: subscriptions of each type, each protocol's producers and consumers, and branches."""

from collections.abc import Callable
from typing import Any

from ..side import Offset, Side
from ..story import Skip, operation
from . import consumers
from .administration import AdministeredStory
from .topics import Subscription, encoded

TYPES = ["shared", "exclusive", "failover", "key_shared"]


class Streams(AdministeredStory):
    intent = "event_stream"

    def begin(self) -> None:
        super().begin()
        self.create(self.topic)
        self.add_subscription()

    @operation()
    def add_subscription(self) -> None:
        kind = self.one_of(*TYPES)
        self.subscribe(self.pick(self.topics), kind, kind, self.one_of("earliest", "latest"))

    @operation(0.3)
    def unsubscribe(self) -> None:
        subscription = self.pick(self.subscriptions)
        self.subscriptions.remove(subscription)
        self.tool("unsubscribe", **subscription.arguments, confirm_destructive=True)

    @operation(0.5)
    def set_window(self) -> None:
        subscription = self.pick(each for each in self.subscriptions if each.type in ("exclusive", "failover"))
        self.tool("set_subscription_dispatch_config", **subscription.arguments, max_unacked_messages=self.one_of(1, 3, 100))

    @operation()
    def branch(self) -> None:
        source = self.pick(self.topics)
        if len(self.topics) > 2:
            raise Skip
        target = f"/{self.name}/{self.word()}"
        at = self.one_of("latest", Offset(self.pick(self.messages(source)), "offset:"))

        def call(side: Side) -> Any:
            # The rest of the response says how the messages are divided among files.
            return {"offset": side.client.tool("branch_topic", topic=source, target=target, at=side.localize(at))["last_offset"]}

        if self.write(f"branch {source} at {at} as {target}", call, source):
            self.topics[target] = [target]
            self.read_messages(target)

    @operation(0.2)
    def delete_or_recreate(self) -> None:
        topic = self.pick(self.topics)
        has_dead_letters = bool(self.read_messages(self.dead_letters))
        # Copies of replayed dead letters name offsets of the main topic, which the next one would use again.
        if topic == self.topic and len(self.topics) > 1 and has_dead_letters:
            raise Skip
        self.delete(topic)
        if topic == self.topic:
            # This is refused if the dead-letter topic was empty, and so went with its topic.
            self.tool("delete_topic", topic=self.dead_letters, confirm_destructive=True)
            self.forget_topic(self.dead_letters)
            self.create(topic)

    @operation()
    def read_log(self) -> None:
        self.read_messages(self.pick(self.topics))

    @operation(3)
    def publish_natively(self) -> None:
        """Continues a producer's sequence, or repeats its last batch."""
        topic = self.pick(self.topics)
        message = {"payload": encoded(self.word()), "routing_key": self.one_of("a", "b"), "publish_time": 1000}
        advance = self.one_of(1, 1, 0)

        def call(side: Side) -> Any:
            with side.deployment.owner_of(topic).stream("Stream/Session") as stream:
                stream.send(open_producers=[{"producer": 1, "topic": topic, "producer_name": "native"}])
                last = int(stream.receive("producers_opened")["producers_opened"][0]["last_sequence"])
                stream.send(batches=[{"producer": 1, "first_sequence": max(1, last + advance), "messages": [message]}])
                return stream.receive("acks")["acks"]

        self.write(f"publish natively to {topic} at the last sequence number + {advance}", call, topic)
        self.learn_offsets()

    @operation()
    def publish_as_upstream(self) -> None:
        topic = self.pick(self.topics)
        message = {"payload": encoded(self.word()), "producer_name": "upstream", "publish_time": 1000}

        def call(side: Side) -> Any:
            producer = side.client.rpc("ProducerService/CreateProducer", producer_name="upstream", topic_name=topic)
            message_id = {"producer_id": producer["producer_id"], "topic_name": topic}
            return [producer, side.client.rpc("ProducerService/SendMessage", msg_id=message_id, **message)]

        self.write(f"publish as an upstream client to {topic}", call)
        self.learn_offsets()

    def drain(self, subscription: Subscription, consumer: Callable[[Side, Subscription, int], list[Any]]) -> None:
        count = self.get(f"/topics{subscription.topic}:depth?subscription={subscription.name}")["ready"]
        if not count:
            raise Skip

        def call(side: Side) -> Any:
            messages = consumer(side, subscription, count)
            if subscription.type in ("shared", "key_shared"):
                # Allowed.ORDER
                messages.sort(key=lambda message: int(message["offset"]))
            return messages

        self.write(f"consume {count} from {subscription}: {consumer.__name__}", call, subscription.topic)

    @operation(6, *consumers.CONSUMERS)
    def consume(self, way: str) -> None:
        subscription = self.pick(self.subscriptions)
        # Leases would hold back messages that count as ready.
        if held := [lease.receipt for lease in self.leases if lease.subscription is subscription]:
            self.post("/settle", ack=held)
            self.leases = [lease for lease in self.leases if lease.subscription is not subscription]
        self.publish_to(subscription.topic)
        self.drain(subscription, consumers.CONSUMERS[way])

    @operation()
    def consume_as_upstream(self) -> None:
        """Uses a subscription only once, because such a client cannot tell the broker that it leaves."""
        topic = self.pick(self.topics)
        subscription = self.subscribe(topic, self.word(), "failover", "earliest")
        try:
            self.drain(subscription, consumers.upstream)
        finally:
            self.subscriptions.remove(subscription)
            self.tool("unsubscribe", **subscription.arguments, confirm_destructive=True)
