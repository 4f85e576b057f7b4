"""What an operator does to a topic in use."""

import time

from ..side import Offset, topic_of
from ..story import Skip, operation
from .topics import PulledStory


class AdministeredStory(PulledStory):
    def position(self, topic: str) -> tuple[str, str | Offset]:
        """Returns a topic or a partition, and a position in it."""
        if not self.keeps_finished or self.chance(0.2):
            return topic, "latest"
        if self.chance(0.3):
            return topic, "earliest"
        message = self.pick(self.messages(*self.topics[topic]))
        return topic_of(message), Offset(message, "offset:")

    @operation(0.6)
    def seek(self) -> None:
        subscription = self.pick(self.subscriptions)
        topic, position = self.position(subscription.topic)
        self.tool(
            "seek_subscription", topic=topic, subscription=subscription.name, to=position, clamp=True, confirm_destructive=True
        )
        for partition in self.topics.get(topic, [topic]):
            self.sought_at_ms[partition] = time.time() * 1000
        self.changed()

    @operation(0.3)
    def purge(self) -> None:
        if not self.keeps_finished:
            raise Skip
        topic, position = self.position(self.pick(self.topics))
        self.tool("purge_topic", topic=topic, up_to=position, confirm_destructive=True)
        self.changed()

    @operation(0.3, "http", "rpc", "tool")
    def pause(self, way: str) -> None:
        subscription = self.pick(self.subscriptions)
        target = {"topic": subscription.topic, "subscription": self.one_of(None, subscription.name)}
        match way:
            case "http":
                self.post(f"/topics{subscription.topic}:pause", subscription=target["subscription"], is_paused=True)
            case "rpc":
                self.rpc("TaskAdmin/SetQueuePaused", **target, is_paused=True)
            case "tool":
                self.tool("pause_topic", **target)
        self.pauses.append(target)

    @operation(4)
    def unpause(self) -> None:
        target = self.pick(self.pauses)
        self.pauses.remove(target)
        self.tool("resume_topic", **target)

    @operation(3)
    def nack(self) -> None:
        self.post("/settle", nack=[{"receipt": self.take_lease().receipt, "reason": self.word()}])
        self.await_background_work()

    @operation()
    def release(self) -> None:
        self.post("/settle", extend=[{"receipt": self.take_lease().receipt, "lease_ms": 0}])

    def dead_letter(self) -> Offset:
        self.read_messages(self.dead_letters)
        return Offset(self.pick(self.messages(self.dead_letters)))

    @operation(1.5)
    def replay(self) -> None:
        options = self.one_of({}, {"max_messages": 1}, {"again": True, "max_messages": 2}, {"offset": self.dead_letter()})
        self.tool("replay_dlq", topic=self.dead_letters, **options, confirm_destructive=True)
        self.learn_offsets()
        self.changed()

    @operation(0.5)
    def discard(self) -> None:
        self.tool("discard_dead_letter", topic=self.dead_letters, offset=self.dead_letter(), confirm_destructive=True)

    def learn_offsets(self) -> None:
        for side in self.sides:
            for partition in self.partitions():
                side.stored(partition)

    def begin(self) -> None:
        super().begin()
        self.pauses: list[dict[str, str | None]] = []
        self.sought_at_ms: dict[str, float] = {}
