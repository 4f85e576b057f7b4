"""Queues with an exporter, and queues whose order and limits decide which task comes next."""

from typing import Any

from ..side import Offset, Side
from ..story import Skip, operation
from .topics import PulledStory


class Exports(PulledStory):
    """A queue that keeps only what its exporter or its workers need. The workers may come late."""

    keeps_finished = False

    def begin(self) -> None:
        super().begin()
        self.create_queue(self.one_of("http", "rpc"))
        self.topics[self.topic] = [self.topic]
        self.exported = 0
        self.workers_come_after = self.one_of(0, 10, 1000)
        self.export()

    @operation(0.3, "http", "rpc")
    def create_queue(self, way: str) -> None:
        if way == "http":
            self.post(f"/topics{self.topic}:create")
        else:
            self.rpc("Tasks/CreateQueue", topic=self.topic)

    @operation(6)
    def export(self) -> None:
        pending = self.messages()[self.exported :]
        count = self.one_of(min(1, len(pending)), len(pending))
        self.exported += count

        def call(side: Side) -> Any:
            partition = side.client.rpc("Queues/ListPartitions", topic=self.topic)["partitions"][0]
            request = {"partition": partition, "subscription": "lakehouse"}
            messages: list[Any] = []
            position = side.client.rpc("Queues/Export", **request)["cursor"]
            while len(messages) < count:
                page = side.client.rpc("Queues/Export", **request, max=count - len(messages), **{"from": position})
                if page["next"] == position:
                    break
                messages += page["messages"]
                position = page["next"]
            held = side.client.rpc("Queues/Export", **request, hold=position, **{"from": position})
            return {"messages": messages, "cursor": held["cursor"], "end": held["end"]}

        self.write(f"export {count} messages and hold the rest", call, self.topic)

    @operation(3)
    def add_workers(self) -> None:
        if len(self.messages()) < self.workers_come_after:
            raise Skip
        self.subscribe(self.topic, "workers")

    def end(self) -> None:
        if not self.subscriptions:
            self.subscribe(self.topic, "workers")
        super().end()


class Limits(PulledStory):
    """Has either priorities or a limit per key, and no redeliveries, so that the next task is certain."""

    def begin(self) -> None:
        super().begin()
        self.limit = self.one_of(None, "of the queue", "of the task")
        self.create(self.topic)
        if self.limit == "of the queue":
            self.tool(
                "configure_topic", topic=self.topic, queue=["concurrency_per_key=2", "weights=a=3"], confirm_destructive=True
            )
        self.workers = self.subscribe(self.topic, "workers")

    def key(self) -> str | None:
        return self.one_of("a", "b") if self.limit else None

    def attributes(self) -> dict[str, str]:
        if self.limit:
            return {"x-danube-concurrency": "1"}
        return {"x-danube-priority": self.one_of("urgent", "high", "normal", "bulk")}

    @operation(6)
    def pull(self) -> None:
        self.lease(self.workers, None if self.limit else self.one_of(1, 2))

    @operation(0.3)
    def expire_backlog(self) -> None:
        self.tool("configure_topic", topic=self.topic, queue=["expire_after=workers=1s"], confirm_destructive=True)
        for side in self.sides:
            side.wait_until("all tasks have expired", lambda side=side: not side.get(f"/tasks?topic={self.topic}")["tasks"])
        self.tool("configure_topic", topic=self.topic, queue=["expire_after=workers=1d"], confirm_destructive=True)

    @operation()
    def peek(self) -> None:
        self.read_tool("peek_messages", topic=self.topic, start_offset=Offset(self.pick(self.messages())), count=3)
