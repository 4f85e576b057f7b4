"""A client and a worker of one named task, without a library."""

import json
from typing import Any
from urllib.parse import quote

from harness import Api, BrokerCase
from test_steps import apply, read, step, take

#: A name with what is special in ids, paths, pages and shells.
ODD_NAME = "a/b@17 <x> %2F?#+'é:steps"


def message(text: str, **fields: Any) -> dict[str, Any]:
    """Returns a signal whose id is its text."""
    return {"name": "message", "value": {"text": text}, "id": text} | fields


class Link:
    """One delivery of a task."""

    def __init__(self, api: Api, topic: str) -> None:
        self.api = api
        self.topic = topic
        self.lease = take(api, topic)
        self.id = self.lease["id"]
        self.receipt = self.lease["receipt"]
        self.index = sum(entry["kind"] in ("step", "spawn") for entry in self.entries())

    def entries(self) -> list[Any]:
        return read(self.api, self.id)["entries"]

    def signals(self) -> list[str]:
        """Returns the values of the signals, without those that repeat an id."""
        distinct: dict[object, str] = {}
        for entry in self.entries():
            if entry["kind"] == "signal" and not entry.get("tag"):
                distinct.setdefault((entry["name"], entry["id"] or entry["position"]), entry["value"]["text"])
        return list(distinct.values())

    def record(self, name: str, tag: str, text: str = "", **fields: Any) -> None:
        apply(self.api, record=[step(self.lease, self.index, name, text, tag=tag, **fields)])
        self.index += 1

    def take(self, *numbers: int) -> None:
        for number in numbers:
            self.record(f"message#{number}", "wait", json.dumps({"signal": "message", "number": number}))

    def defer(self, name: str, topic: str, *on: str) -> None:
        self.record(name, "defer", value=None, spawn={"topic": topic, "messages": [{"text": name}], "on": on})

    def successor(self, text: str = "next", **changes: Any) -> dict[str, Any]:
        spawn = {"topic": self.topic, "messages": [{"text": text}], "is_successor": True} | changes
        return step(self.lease, self.index, "continue", tag="continue", value=None, spawn=spawn)

    def continue_with(self, text: str = "next") -> None:
        apply(self.api, record=[self.successor(text)], ack=[self.receipt])

    def finish(self, result: str = "done") -> None:
        apply(self.api, ack=[{"receipt": self.receipt, "result": {"text": result}}])


class Session:
    def __init__(self, api: Api, topic: str, name: str = ODD_NAME) -> None:
        self.api = api
        self.topic = topic
        self.name = name
        self.spelling = f"{topic}@name:{name}"
        self.in_path = f"{topic}@name:{quote(name, safe='')}"
        self.path = f"/tasks{self.in_path}"

    def request(self, text: str = "first", **fields: Any) -> dict[str, Any]:
        return {"task_name": self.name, "message": {"text": text}} | fields

    def start(self, text: str = "first", **fields: Any) -> Any:
        return self.api.call(f"/topics{self.topic}:start", **self.request(text, **fields))

    def say(self, text: str) -> Any:
        """Signals with start."""
        return self.start(f"for {text}", signal=message(text))

    def signal(self, *texts: str) -> None:
        for text in texts:
            self.api.call(f"{self.path}:signal", **message(text))

    def task(self, **query: Any) -> Any:
        return self.api.task(self.in_path, **query)

    def pull(self) -> Link:
        return Link(self.api, self.topic)


class SessionCase(BrokerCase):
    def setUp(self) -> None:
        super().setUp()
        self.session = Session(self.api, self.topic)

    def run_first(self, *signals: str) -> Link:
        self.session.start()
        link = self.session.pull()
        self.session.signal(*signals)
        return link
