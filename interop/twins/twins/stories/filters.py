"""A KeyShared subscription whose consumers have key filters, and connect one at a time."""

from fnmatch import fnmatchcase
from typing import Any

from ..side import Side
from ..story import Story, operation
from .consumers import plain_stream
from .topics import Subscription


class KeyFilters(Story):
    def begin(self) -> None:
        self.tool("create_namespace", namespace=self.name)
        self.topic = f"/{self.name}/{self.word()}"
        self.filters = {"eu": ["eu-*"], "us": ["us-*"]}
        #: The keys of the messages that are not consumed yet.
        self.pending: list[str] = []
        self.subscription = Subscription(self.topic, "regions", "key_shared")
        self.tool("create_topic", name=self.topic, intent=self.one_of("event_stream", "task_queue"))
        self.tool("create_subscription", **self.subscription.arguments, type="key_shared")
        for consumer in self.filters:
            self.drain(consumer)

    def send(self, *keys: str) -> None:
        self.post(f"/topics{self.topic}:batch", messages=[{"text": self.word(), "key": key} for key in keys])
        self.pending += keys

    def matches(self, consumer: str, key: str) -> bool:
        return any(fnmatchcase(key, pattern) for pattern in self.filters[consumer])

    def drain(self, consumer: str) -> None:
        """Takes the consumer's messages. All others must stay, also if no consumer accepts them."""
        count = sum(self.matches(consumer, key) for key in self.pending)

        def call(side: Side) -> Any:
            messages = plain_stream(side, self.subscription, count, consumer_name=consumer, key_filters=self.filters[consumer])
            # Allowed.ORDER: the sort is stable, so the order within a key is compared.
            return sorted(messages, key=lambda delivery: delivery["message"]["routing_key"])

        self.write(f"consume {count} as {consumer} with {self.filters[consumer]}", call, self.topic)
        self.pending = [key for key in self.pending if not self.matches(consumer, key)]

    @operation(6)
    def publish(self) -> None:
        self.send(*(self.one_of("eu-1", "eu-2", "us-1", "us-2", "eu.new", "us.new", "other") for _ in range(3)))

    @operation(4, "eu", "us")
    def consume(self, consumer: str) -> None:
        # Once the last message has been delivered, the subscription has read all earlier ones.
        self.send(f"{consumer}-last")
        self.drain(consumer)
        self.get(f"/topics{self.topic}:depth")

    @operation()
    def change_filters(self) -> None:
        consumer = self.pick(self.filters)
        self.consume(consumer)
        self.filters[consumer] = [f"{consumer}-*", *self.one_of([], [f"{consumer}.new"])]
        self.drain(consumer)

    def observe(self) -> None:
        for consumer in self.random.sample(list(self.filters), 2):
            self.consume(consumer)
