"""One story's view of one deployment. It translates offsets and receipts, so that a story can use the same names on both.

A story names a message by its rank in its topic: `/s1/jobs#2` is the third message that `/s1/jobs` has had.
"""

import bisect
import re
import time
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar

from brokers import TIMEOUT_S

from .client import Client, Refused, Unavailable
from .deployments import Deployment

T = TypeVar("T")
TASK_ID = re.compile(r"(/[\w./-]+)@(\d+)")
RANKED_ID = re.compile(r"(/s\d[\w./-]+)#(\d+)")
#: Fields that hold an offset. Every other number is compared as it is, so a count that includes a jump is a difference.
OFFSET_FIELDS = {
    *("offset", "first_offset", "topic_offset", "start_offset", "next_offset", "old_offset", "new_offset"),
    *("cursor", "start", "end", "old_start", "new_start", "x-original-topic-offset", "x-original-first-task"),
}
TOPIC_FIELDS = ["x-original-topic", "topic", "topic_name", "partition", "name"]


class Stuck(Exception):
    """A deployment has not finished its background work, or stays unavailable."""


@dataclass(frozen=True)
class Offset:
    """Stands for a message's offset in a request. With `prefix` it is text."""

    message: str
    prefix: str = ""

    def __repr__(self) -> str:
        return f"{self.prefix}{self.message}"


def topic_of(message: str) -> str:
    return message.partition("#")[0]


class Side:
    def __init__(self, deployment: Deployment) -> None:
        self.deployment = deployment
        self.entry = 0
        self.offsets: dict[str, list[int]] = defaultdict(list)
        self.receipts: dict[str, str] = {}
        self.receipt_names: dict[str, str] = {}

    @property
    def client(self) -> Client:
        brokers = self.deployment.brokers
        return self.deployment.clients[brokers[self.entry % len(brokers)]]

    def retry(self, call: Callable[[], T]) -> T:
        """Repeats a call while it raises `Unavailable`."""
        deadline = time.monotonic() + TIMEOUT_S
        delay = 0.01
        while True:
            try:
                return call()
            except Unavailable as error:
                if time.monotonic() > deadline:
                    raise Stuck(f"{self.deployment.name}: {error}") from None
            time.sleep(delay)
            delay = min(2 * delay, 1)

    def wait_until(self, what: str, condition: Callable[[], object]) -> None:
        def check() -> None:
            if not condition():
                raise Unavailable(f"timed out waiting until {what}")

        self.retry(check)

    def await_catalog(self) -> None:
        """Waits until every broker has the catalog changes so far."""

        def applied() -> list[int]:
            return [int(client.rpc("ClusterAdmin/ClusterStatus")["last_applied"]) for client in self.deployment.clients.values()]

        if len(self.deployment.brokers) == 1:
            return
        latest = max(self.retry(applied))
        self.wait_until("all brokers have the catalog", lambda: min(applied()) >= latest)

    def get(self, path: str) -> Any:
        """Also repeats a read whose response says that it is incomplete."""

        def read() -> Any:
            response = self.client.http("GET", path)
            if response.get("is_estimate") or response.get("gaps"):
                raise Unavailable(str(response))
            return response

        return self.retry(read)

    def stored(self, topic: str) -> list[Any]:
        """Returns the messages of a topic, and learns their offsets."""
        messages: list[Any] = []
        copies: list[int] = []
        position: dict[str, Any] = {"earliest": True}

        def read() -> Any:
            return self.client.rpc("Queues/Read", topic=topic, max=1000, **{"from": position})

        try:
            while (page := self.retry(read))["messages"]:
                messages += page["messages"]
                position = {"offset": page["next"]}
            if int(page["next"]) > len(messages) and not topic.startswith("/system/"):
                # A read leaves out the copies that were replayed to one subscription.
                copies = [offset for offset, found in self.attributes(topic).items() if "x-danube-replayed-only-for" in found]
        except Refused as error:
            if error.kind != "NOT_FOUND":
                raise
        self.offsets[topic] = sorted({*self.offsets[topic], *copies, *(int(message["offset"]) for message in messages)})
        return messages

    def attributes(self, topic: str) -> dict[int, dict[str, str]]:
        """Returns the attributes of all records in a topic's log, by their offsets."""
        found: dict[int, dict[str, str]] = {}

        def peek() -> Any:
            position = f"offset:{max(found) + 1}" if found else "earliest"
            return self.client.rpc("Control/PeekMessages", name=topic, position=position, limit=1000)

        while records := self.retry(peek)["messages"]:
            found.update((int(record["offset"]), record["attributes"]) for record in records)
        return found

    def rank(self, topic: str, offset: int) -> int:
        known = self.offsets[topic]
        if offset > (known[-1] + 1 if known else 0):
            self.stored(topic)
        return bisect.bisect_left(self.offsets[topic], offset)

    def ranked_id(self, match: re.Match[str]) -> str:
        topic = match[1]
        offset = int(match[2])
        rank = self.rank(topic, offset)
        known = self.offsets[topic]
        if rank == len(known):
            known.append(offset)
        return f"{topic}#{rank}" if known[rank] == offset else f"{topic}, no message, before #{rank}"

    def offset(self, message: str) -> int:
        topic, rank = message.split("#")
        if int(rank) >= len(self.offsets[topic]):
            self.stored(topic)
        if int(rank) >= len(self.offsets[topic]):
            raise Refused("missing", f"{self.deployment.name} has no message {message}")
        return self.offsets[topic][int(rank)]

    def name_receipt(self, receipt: str, name: str) -> None:
        self.receipts[name] = receipt
        self.receipt_names[receipt] = name

    def localize(self, value: Any) -> Any:
        """Translates a story's request for this deployment."""
        match value:
            case Offset(message, prefix):
                return f"{prefix}{self.offset(message)}" if prefix else self.offset(message)
            case str():
                return self.receipts.get(value) or RANKED_ID.sub(lambda found: f"{found[1]}@{self.offset(found[0])}", value)
            case dict():
                return {key: self.localize(item) for key, item in value.items() if item is not None}
            case list():
                return [self.localize(item) for item in value]
        return value

    def normalize(self, value: Any, topic: str = "") -> Any:
        """Translates a response for the story. An offset belongs to the nearest enclosing topic."""
        match value:
            case str():
                return self.receipt_names.get(value) or (TASK_ID.sub(self.ranked_id, value) if "@" in value else value)
            case list():
                return [self.normalize(item, topic) for item in value]
            case dict():
                topic = next((value[key] for key in TOPIC_FIELDS if key in value and str(value[key]).startswith("/")), topic)
                return {
                    key: f"#{self.rank(topic, int(item))}"
                    if topic and key in OFFSET_FIELDS and str(item).isdigit()
                    else self.normalize(item, topic)
                    for key, item in value.items()
                }
        return value
