"""A task that spawns children and joins them, through plain HTTP."""

from typing import Any

from brokers import wait_until
from harness import Api, ok


def settle(api: Api, **lists: Any) -> None:
    response = api.settle(**lists)
    assert not response["stale"] and "refused" not in response, response


def echo(api: Api, children: list[Any]) -> None:
    """Finishes each child with its own text as the result."""
    settle(api, ack=[{"receipt": child["receipt"], "result": {"text": child["text"]}} for child in children])


def fail(api: Api, message: Any) -> None:
    error = {"type": "NoPaper", "message": "the tray is empty", "permanent": True}
    settle(api, nack=[{"receipt": message["receipt"], "error": error}])


def hold_up(api: Api, topic: str) -> None:
    """Creates a queue, and uses up its publish rate for far longer than a test takes."""
    api.broker.ctl("topics", "create", topic, "--intent", "task_queue")
    api.broker.ctl("topics", "configure", topic, "--limit", "max_publish_rate=1")
    api.call(f"/topics{topic}:batch", messages=[{"text": "filler"}] * 1000)
    api.broker.ctl("topics", "purge", topic, "--yes")


def release(api: Api, topic: str) -> None:
    api.broker.ctl("topics", "configure", topic, "--limit", "max_publish_rate=0")


class Parent:
    """Publishes a task, and holds its delivery."""

    def __init__(self, api: Api, topic: str, headers: dict[str, str] | None = None) -> None:
        self.api = api
        self.topic = topic
        self.id = api.publish(topic, headers=headers)
        self.recorded = 0
        self.receive()

    def receive(self) -> None:
        [self.message] = self.api.pull_all(self.topic, 1)
        assert self.message["id"] == self.id, self.message

    def entry(self, topic: str, *children: str | dict[str, Any]) -> dict[str, Any]:
        """Returns the next entry, a spawn of these texts or messages."""
        messages = [{"text": child} if isinstance(child, str) else child for child in children]
        self.recorded += 1
        spawn = {"topic": topic, "messages": messages}
        return {"receipt": self.message["receipt"], "index": self.recorded - 1, "name": "ask", "spawn": spawn}

    def spawn(self, topic: str, *children: str | dict[str, Any]) -> None:
        settle(self.api, record=[self.entry(topic, *children)])

    def park(self, outcomes: int) -> None:
        """Waits, without a worker, until the log has this many outcomes in all."""
        settle(self.api, park=[{"receipt": self.message["receipt"], "seen": 0, "outcomes": outcomes, "reason": "joining"}])

    def entries(self, kind: str) -> list[Any]:
        found: list[Any] = []
        while page := ok(self.api.get(f"/tasks{self.id}:steps", params={"after": len(found)}))["entries"]:
            found += page
        return [entry for entry in found if entry["kind"] == kind]

    def children(self) -> list[str]:
        """Returns the ids of all children, once they are published."""
        wait_until(lambda: len(self.entries("spawned")) == self.recorded)
        return [child for entry in self.entries("spawned") for child in entry["children"]]

    def outcomes(self, count: int) -> list[Any]:
        """Returns exactly `count` outcomes, in the order of their children."""
        wait_until(lambda: len(self.entries("outcome")) >= count)
        found = sorted(self.entries("outcome"), key=lambda outcome: (outcome["index"], outcome["child"]))
        assert len({(outcome["index"], outcome["child"]) for outcome in found}) == len(found) == count, found
        return found

    def results(self, count: int) -> list[str]:
        """Returns the text of each result, or the state and the type of the error."""
        return [
            f"{outcome['state']} {outcome['error']['type']}" if outcome["is_failure"] else outcome["value"]["text"]
            for outcome in self.outcomes(count)
        ]


def orphan(parent: Parent) -> None:
    fail(parent.api, parent.message)
    wait_until(lambda: parent.api.task(parent.id)["state"] == "dead_lettered")


def expire_history(api: Api, topic: str, *archived: str) -> None:
    """Waits until a new task of `topic` has expired, and the archive has the ends of these earlier ones."""
    later = api.publish(topic)
    echo(api, api.pull_all(topic, 1))
    api.broker.ctl("topics", "configure", topic, "--queue", "keep_finished=1s")
    wait_until(lambda: api.task(later).get("is_expired") and not any(api.task(task).get("is_expired") for task in archived))
