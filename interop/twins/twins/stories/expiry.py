"""What the broker deletes by itself: idle topics and idle subscriptions.

Allowed.TIMERS: a disturbance starts an idle time again, so a story waits on each side until the object is gone.
"""

from typing import Any

from ..side import Side
from ..story import HOURS_MS, Skip, Story, operation
from .catalog import in_half_a_year
from .consumers import WAIT_MS, some
from .topics import offset_in

#: Each of these keeps an idle topic.
REASONS = ["message", "backlog", "lease", "result", "schedule", "pause"]


class IdleTopics(Story):
    """Queues from a template. One is left empty, and must expire. Each of the others has a reason to stay."""

    def begin(self) -> None:
        self.tool("create_namespace", namespace=self.name)
        self.kept: dict[str, str] = {}
        self.abandoned: set[str] = set()
        self.set_expiry("6h")
        for reason in REASONS:
            self.keep(reason)
        self.abandon(self.create("empty"))
        self.set_expiry("1ms")

    def set_expiry(self, duration: str) -> None:
        self.apply({"templates": [{"pattern": f"/{self.name}/*", "intent": "task_queue", "expires_after_idle": duration}]})
        self.await_catalog()

    def create(self, name: str) -> str:
        topic = f"/{self.name}/{name}"
        self.post(f"/topics{topic}:publish", text=self.word())
        return topic

    def keep(self, reason: str) -> None:
        """Creates a queue whose first message keeps it until the reason does."""
        topic = self.kept[reason] = self.create(reason)
        if reason != "message":
            self.tool("create_subscription", topic=topic, subscription="workers", type="shared")
        if reason in ("lease", "result"):
            receipt = self.lease(topic)
            if reason == "result":
                self.post("/settle", ack=[{"receipt": receipt, "result": {"text": self.word()}}])
        if reason == "schedule":
            self.tool("set_schedule", topic=topic, name="yearly", cron=f"0 0 1 {in_half_a_year()} *", message="due")
        if reason == "pause":
            self.tool("pause_topic", topic=topic)
        if reason in ("schedule", "pause"):
            self.empty(topic)

    def lease(self, topic: str) -> str:
        name = f"receipt {self.requests}"

        def call(side: Side) -> Any:
            request = {"subscription": "workers", "lease_ms": HOURS_MS, "wait_ms": WAIT_MS}
            [message] = some(side.client.http("POST", f"/topics{topic}:pull", request)["messages"])
            side.name_receipt(message["receipt"], name)
            return message

        self.write(f"pull from {topic}", call)
        return name

    def empty(self, topic: str) -> None:
        self.tool("configure_topic", topic=topic, queue=["keep_finished=1s"], confirm_destructive=True)
        # Allowed.FINISHED: the response says where the topic began.
        self.write(
            f"purge {topic}",
            lambda side: bool(side.client.tool("purge_topic", topic=topic, up_to="latest", confirm_destructive=True)),
        )

    def abandon(self, topic: str) -> None:
        self.empty(topic)
        # A topic would stay loaded for minutes after its last client.
        self.write(f"unload {topic}", lambda side: bool(side.client.tool("unload_topic", topic=topic)))
        self.abandoned.add(topic)

    def await_expiry(self) -> None:
        def are_gone(side: Side) -> bool:
            listed = side.client.rpc("TopicAdmin/ListNamespaceTopics", name=self.name)["topics"]
            return self.abandoned.isdisjoint(topic["name"] for topic in listed)

        self.wait_until(f"{self.abandoned} have expired", are_gone)
        self.await_catalog()
        self.abandoned.clear()

    @operation(4)
    def list_kept(self) -> None:
        """Loads no topic, which would keep it."""

        def read(side: Side) -> Any:
            listed = side.client.rpc("TopicAdmin/ListNamespaceTopics", name=self.name)["topics"]
            return sorted(topic["name"] for topic in listed if topic["name"].removesuffix("-dlq") in self.kept.values())

        self.read("list the queues that must stay", read)

    @operation(0.5)
    def read_task(self) -> None:
        topic = self.kept[self.pick(self.kept.keys() - {"schedule", "pause"})]
        self.get(f"/tasks{topic}#{len(self.sides[0].offsets[topic]) - 1}")

    def end(self) -> None:
        self.await_expiry()
        # The new queue must not use the ids of the expired one.
        for topic in [self.create("empty"), *self.kept.values()]:
            self.get(f"/topics{topic}:depth")


class Expiry(IdleTopics):
    """Also takes the reasons away, and uses the names again."""

    @operation(0.5)
    def end_reason(self) -> None:
        reason = self.pick(self.kept)
        topic = self.kept.pop(reason)
        self.set_expiry("6h")
        if reason == "schedule":
            self.tool("delete_schedule", topic=topic, name="yearly")
        if reason == "pause":
            self.tool("resume_topic", topic=topic)
        self.abandon(topic)
        self.set_expiry("1ms")

    @operation(0.1)
    def use_again(self) -> None:
        if not (reasons := [reason for reason in REASONS if reason not in self.kept]):
            raise Skip
        self.await_expiry()
        for reason in reasons:
            self.keep(reason)


class Realtime(Story):
    """A topic that stores nothing. Its offsets must still increase."""

    def begin(self) -> None:
        self.topic = f"/{self.name}/live"
        self.last_offsets = dict.fromkeys(self.sides, -1)
        self.tool("create_namespace", namespace=self.name)
        self.tool("create_topic", name=self.topic, intent="realtime")
        # This subscription is not used again, and must be gone after a minute.
        self.listen("abandoned")

    @operation(1, "screen", "rr-sub-replies")
    def listen(self, subscription: str) -> None:
        path = f"/topics{self.topic}"
        body = self.word()

        def call(side: Side) -> Any:
            handle = side.client.http("POST", f"{path}:attach", {"subscription": subscription, "consumer": "viewer"})["handle"]
            side.client.http("POST", f"{path}:publish", body)
            messages = some(side.client.http("POST", f"{path}:receive", {"handle": handle, "wait_ms": WAIT_MS})["messages"])
            side.client.http("POST", f"{path}:receive", {"handle": handle, "close": True})
            previous = self.last_offsets[side]
            self.last_offsets[side] = offset_in(messages[-1]["id"])
            return {"texts": [message["text"] for message in messages], "has_increased": self.last_offsets[side] > previous}

        self.write(f"receive {body} on {subscription}", call)

    def end(self) -> None:
        def is_gone(side: Side) -> bool:
            return "abandoned" not in side.client.rpc("TopicAdmin/ListSubscriptions", name=self.topic)["subscriptions"]

        self.wait_until("the idle subscription is removed", is_gone)
        self.listen("abandoned")
