"""An HTTP client, and a test case with a broker."""

import json
import re
import socket
import time
import unittest
from collections.abc import Callable, Iterator
from typing import Any

import requests
from brokers import TIMEOUT_S, Broker, host_port, wait_until

#: A broker waits only 5 s for the topic of a queue's steps, output or history, and a stall can outlast that.
COMPANION_IS_LATE = re.compile(r"the queue's [\w ]+ is not available")


class Api(requests.Session):
    """Takes paths below `/v1`."""

    def __init__(self, broker: Broker, token: str | None = None) -> None:
        super().__init__()
        self.broker = broker
        self.trust_env = False
        self.verify = str(broker.ca) if broker.ca else True
        if token:
            self.headers["Authorization"] = f"Bearer {token}"

    def request(self, method: str, url: str, **options: Any) -> requests.Response:
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            response = super().request(method, f"{self.broker.http_url}/v1{url}", timeout=2 * TIMEOUT_S, **options)
            if response.status_code != 503 or not self.is_repeated(response) or time.monotonic() > deadline:
                return response
            time.sleep(0.05)

    def is_repeated(self, unavailable: requests.Response) -> bool:
        return bool(COMPANION_IS_LATE.search(unavailable.text))

    def call(self, path: str, **body: Any) -> Any:
        return ok(self.post(path, json=body))

    def settle(self, **lists: Any) -> Any:
        """Repeats what was refused only because of a stall, and returns the responses as one."""
        deadline = time.monotonic() + TIMEOUT_S
        settled = self.call("/settle", **lists)
        while late := [each["receipt"] for each in settled.get("refused", []) if COMPANION_IS_LATE.search(each["message"])]:
            assert time.monotonic() < deadline, settled
            if refused := [each for each in settled.pop("refused") if each["receipt"] not in late]:
                settled["refused"] = refused
            rest = {
                name: [item for item in items if (item if isinstance(item, str) else item["receipt"]) in late]
                for name, items in lists.items()
            }
            for name, items in self.call("/settle", **rest).items():
                settled[name] = settled.get(name, []) + items
        return settled

    def publish(self, topic: str, payload: bytes = b"job", headers: dict[str, Any] | None = None) -> str:
        return ok(self.post(f"/topics{topic}:publish", data=payload, headers=headers))["id"]

    def pull(self, topic: str, wait_ms: int = 60_000, **options: Any) -> list[Any]:
        return self.call(f"/topics{topic}:pull", subscription="workers", wait_ms=wait_ms, **options)["messages"]

    def task(self, task_id: str, **query: Any) -> Any:
        return ok(self.get(f"/tasks{task_id}", params=query))

    def has_topic(self, topic: str) -> bool:
        status = self.post(f"/topics{topic}:results", json={"offsets": [0]}).status_code
        assert status in (200, 404), status
        return status == 200

    def pull_all(self, topic: str, count: int) -> list[Any]:
        """Pulls exactly `count` messages, with leases that outlast a test."""
        messages: list[Any] = []
        while len(messages) < count:
            pulled = self.pull(topic, max=min(100, count - len(messages)), lease_ms=600_000)
            assert pulled, f"only {len(messages)} of {count} messages arrived"
            messages += pulled
        return messages

    def depth(self, topic: str, **query: str) -> Any:
        """Returns the first depth that is no estimate."""
        found: list[Any] = []

        def is_exact() -> bool:
            found.append(ok(self.get(f"/topics{topic}:depth", params=query)))
            return not found[-1]["is_estimate"]

        wait_until(is_exact)
        return found[-1]

    def abandon_pull(self, topic: str) -> None:
        """Starts the first pull of an empty topic, and disconnects while it waits."""
        body = json.dumps({"subscription": "workers", "wait_ms": 60_000})
        headers = {**self.headers, "Host": self.broker.http, "Content-Length": len(body)}
        lines = [f"POST /v1/topics{topic}:pull HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items()), "", body]
        with socket.create_connection(host_port(self.broker.http), TIMEOUT_S) as connection:
            connection.sendall("\r\n".join(lines).encode())
            wait_until(lambda: "workers" in self.broker.ctl("topics", "describe", topic))
            connection.shutdown(socket.SHUT_WR)
            assert connection.recv(1024) == b"", "the broker closes the connection without a response"


class PatientApi(Api):
    """Repeats every request that gets 503, as one can during an election."""

    def is_repeated(self, unavailable: requests.Response) -> bool:
        return True


def ok(response: requests.Response) -> Any:
    assert response.status_code == 200, response.text
    return response.json()


def assert_becomes(read: Callable[[], object], expected: object) -> None:
    """Waits until `read` returns `expected`, for a figure that is sampled, or that a busy broker estimates."""
    deadline = time.monotonic() + TIMEOUT_S
    while (found := read()) != expected:
        assert time.monotonic() < deadline, f"{found!r} has not become {expected!r}"
        time.sleep(0.05)


def events(response: requests.Response) -> Iterator[dict[str, str]]:
    """Yields the fields of each server-sent event that has data."""
    assert response.status_code == 200, response.text
    fields: dict[str, str] = {}
    deadline = time.monotonic() + TIMEOUT_S
    for line in response.iter_lines(chunk_size=None):
        name, _, value = line.decode().partition(": ")
        fields[name] = value
        if name == "data":
            yield fields
            fields, deadline = {}, time.monotonic() + TIMEOUT_S
        # Keepalives prevent a timeout of the socket.
        assert time.monotonic() < deadline, "no event has arrived"


class BrokerCase(unittest.TestCase):
    """The tests of a class share a broker, and each has a topic of its own."""

    environment: dict[str, str] = {}
    broker: Broker

    @classmethod
    def setUpClass(cls) -> None:
        cls.broker = cls.enterClassContext(Broker(environment=cls.environment))

    def setUp(self) -> None:
        self.api = self.enterContext(Api(self.broker))
        self.topic = f"/default/{self._testMethodName}"
        self.path = f"/topics{self.topic}"

    def create_topic(self, *options: str) -> None:
        self.broker.ctl("topics", "create", self.topic, "--intent", "task_queue", *options)

    def assert_error(self, response: requests.Response, status: int, text: str) -> None:
        self.assertEqual(response.status_code, status, response.ok or response.text)
        self.assertIn(text, response.json()["error"]["message"])
