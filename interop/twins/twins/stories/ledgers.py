"""Subscriptions that are ordered or filtered, replays to one of them, and consumers that report their starts."""

from collections.abc import Iterator
from typing import Any

from ..side import Side
from ..story import Skip, operation
from .administration import AdministeredStory
from .consumers import CREDIT, WAIT_MS, ranges, some
from .streams import TYPES
from .topics import Subscription, offset_in

KINDS = ["paid", "refunded", "viewed"]
FILTERS = [["paid"], ["paid", "refunded"]]


class Ledgers(AdministeredStory):
    intent = "event_stream"
    # A subscription skips a message only once it has read it.
    needs_read_ahead = True

    def begin(self) -> None:
        super().begin()
        #: The kinds that each subscription with a filter receives.
        self.filters: dict[str, list[str]] = {}
        self.create(self.topic, ordered=self.chance(0.3))
        for kind in self.random.sample(TYPES, 2):
            self.add_subscription(kind)
        # It reads without a consumer only once it has granted a lease.
        self.post(f"/topics{self.topic}:batch", messages=[{"text": self.word(), "attributes": {"kind": "paid"}}])
        for subscription in self.subscriptions:
            self.lease(subscription)

    def poison_policy(self) -> str:
        return self.one_of("dead_letter", "dead_letter", "block")

    def attributes(self) -> dict[str, str]:
        return {"kind": self.one_of(*KINDS)}

    def background_work(self, side: Side, unfinished: list[Any]) -> Iterator[str]:
        yield from super().background_work(side, unfinished)
        attributes = side.attributes(self.topic)
        for task in unfinished:
            name = task["subscription"]
            found = attributes[offset_in(task["id"])]
            is_wanted = found["kind"] in self.filters.get(name, KINDS) and found.get("x-danube-replayed-only-for", name) == name
            if task["state"] == "waiting" and not is_wanted:
                yield f"a message has not been skipped: {task}"

    def changed(self) -> None:
        self.await_background_work()

    def configure(self, subscription: Subscription, **settings: Any) -> None:
        self.tool("create_subscription", **subscription.arguments, **settings, confirm_destructive=True)

    def new_filter(self, name: str) -> list[str]:
        self.filters[name] = self.one_of(*FILTERS)
        return [f"kind={','.join(self.filters[name])}"]

    def add_subscription(self, kind: str) -> None:
        subscription = Subscription(self.topic, kind, kind)
        settings = {"ordered": self.chance(0.6), "filter": self.new_filter(kind) if self.chance(0.4) else []}
        self.configure(subscription, type=kind, start="earliest", **settings)
        self.subscriptions.append(subscription)
        self.set_policy(subscription, self.poison_policy(), self.one_of(0, 1, 2))

    @operation(1, "ordered", "no_ordered", "filter", "no_filter")
    def change_subscription(self, way: str) -> None:
        subscription = self.pick(self.subscriptions)
        if way == "no_filter":
            self.filters.pop(subscription.name, None)
        value = self.new_filter(subscription.name) if way == "filter" else True
        self.configure(subscription, **{way: value})
        if way.endswith("filter"):
            # A change does not apply to what has been read ahead, which a disturbance reads again.
            self.tool(
                "seek_subscription", **subscription.arguments, to=self.one_of("earliest", "latest"), confirm_destructive=True
            )
        self.changed()

    @operation(0.4, "on", "off")
    def order_topic(self, way: str) -> None:
        change = {"ordered": True} if way == "on" else {"unset": ["ordered"]}
        self.tool("configure_topic", topic=self.topic, **change, confirm_destructive=True)

    @operation(0.3)
    def declare(self) -> None:
        subscription = {"name": "ledger", "ordered": self.chance(0.5), "filter": {"kind": self.one_of(*FILTERS)}}
        topic = {"name": f"/{self.name}/declared", "intent": "audit_log", "ordered": self.chance(0.5)}
        template = {"pattern": f"/{self.name}/logs/*", "intent": "audit_log", "ordered": self.chance(0.5)}
        self.apply({"topics": [{**topic, "subscriptions": [subscription]}], "templates": [template]})
        self.read_tool("get_template", pattern=template["pattern"])
        self.read("list the drift", self.drift)

    @operation(2, "replay_dlq", "retry_task")
    def replay_to_failed(self, way: str) -> None:
        if not self.read_messages(self.dead_letters):
            self.fail()
        if way == "replay_dlq":
            self.dead_letter()
            self.tool(way, topic=self.dead_letters, only_failed_subscription=self.chance(0.8), confirm_destructive=True)
        else:
            failed = self.get(f"/tasks?topic={self.topic}&state=failed")["tasks"]
            task, subscription = self.pick((each["id"], each["subscription"]) for each in failed)
            self.tool(way, task=task, subscription=subscription)
        self.learn_offsets()
        self.changed()

    @operation(2, "retry_task", "skip_task", "dead_letter_task", "rpc")
    def release_block(self, way: str) -> None:
        if not self.get(f"/topics{self.topic}:depth")["blocked"]:
            self.fail()
        blocked = self.get(f"/tasks?topic={self.topic}&state=blocked")["tasks"]
        task, subscription = self.pick((each["id"], each["subscription"]) for each in blocked)
        if way == "retry_task":
            self.tool(way, task=task, subscription=subscription)
            return
        if way == "rpc":
            self.rpc("Tasks/SkipTask", task=task, subscription=subscription, dead_letter=self.chance(0.5))
        else:
            self.tool(way, task=task, subscription=subscription, confirm_destructive=True)
        self.changed()

    @operation(2, "loop", "worker", "stream", "pull")
    def consume_new_ledger(self, way: str) -> None:
        """Takes the first messages of an ordered subscription of its own, whose type the consumer keeps."""
        if any(pause["subscription"] is None for pause in self.pauses):
            raise Skip
        subscription = Subscription(self.topic, self.word(), "key_shared" if way == "pull" else self.one_of(*TYPES))
        self.configure(subscription, type=subscription.type, ordered=True)
        count = self.one_of(1, 3)
        self.post(f"/topics{self.topic}:batch", messages=[self.new_message() for _ in range(count + 1)])
        consume = {"loop": attach_as_loop, "worker": attach_as_worker, "stream": report_starts, "pull": pull_with_type}[way]
        self.write(f"consume {count} from {subscription}: {way}", lambda side: consume(side, subscription, count), self.topic)
        self.get(f"/topics{self.topic}:depth?subscription={subscription.name}")
        self.tool("unsubscribe", **subscription.arguments, confirm_destructive=True)
        self.changed()


def attach_as_loop(side: Side, subscription: Subscription, count: int) -> list[Any]:
    if subscription.type == "key_shared":
        return _attach(side, subscription, count, type="key_shared", key_filters=["*"], reports_starts=True)
    return _attach(side, subscription, count, type="keep", reports_starts=True)


def attach_as_worker(side: Side, subscription: Subscription, count: int) -> list[Any]:
    return _attach(side, subscription, count, type="keep", concurrency=4, retries=5, backoff_ms=100)


def _attach(side: Side, subscription: Subscription, count: int, **options: Any) -> list[Any]:
    path = f"/topics{subscription.topic}"
    request = {"subscription": subscription.name, "consumer": "reader", **options}
    handle = side.client.http("POST", f"{path}:attach", request)["handle"]
    messages: list[Any] = []
    while len(messages) < count:
        request = {"handle": handle, "received": len(messages), "max": 100, "wait_ms": WAIT_MS}
        batch = some(side.client.http("POST", f"{path}:receive", request)["messages"])
        receipts = [message.pop("receipt") for message in batch]
        side.client.http("POST", "/settle", {"start": receipts})
        side.client.http("POST", "/settle", {"ack": receipts})
        messages += batch
    side.client.http("POST", f"{path}:receive", {"handle": handle, "close": True})
    return messages


def report_starts(side: Side, subscription: Subscription, count: int) -> list[Any]:
    consumer = {"consumer": 1, "subscription": subscription.name, "consumer_name": "reader"}
    messages: list[Any] = []
    with side.deployment.owner_of(subscription.topic).stream("Stream/Session") as stream:
        stream.send(
            open_consumers=[{**consumer, "reports_starts": True}],
            joins=[{"consumer": 1, "topics": [subscription.topic]}],
            credits=[{"consumer": 1, **CREDIT}],
        )
        while len(messages) < count:
            for batch in stream.receive("deliveries")["deliveries"]:
                messages += batch["messages"]
                held = ranges(batch["messages"], batch["epoch"])
                stream.send(settles=[{"queue": batch["queue"], "id": 2 * len(messages), "starts": held}])
                stream.send(settles=[{"queue": batch["queue"], "id": 2 * len(messages) + 1, "acks": held}])
        stream.send(close_consumers=[{"consumer": 1}])
        stream.receive("consumers_closed")
    return messages


def pull_with_type(side: Side, subscription: Subscription, count: int) -> list[Any]:
    path = f"/topics{subscription.topic}:pull"
    request = {"subscription": subscription.name, "worker": "worker", "type": subscription.type, "position": "earliest"}
    messages: list[Any] = []
    while len(messages) < count:
        batch = some(side.client.http("POST", path, {**request, "max": 100, "wait_ms": WAIT_MS})["messages"])
        side.client.http("POST", "/settle", {"ack": [message.pop("receipt") for message in batch]})
        messages += batch
    side.client.http("POST", path, {**request, "leave": True})
    return messages
