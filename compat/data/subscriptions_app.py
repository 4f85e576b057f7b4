"""Leaves the subscriptions of `record.sh` in the middle of their topics. Its argument is the URL of the broker's HTTP port."""

import json
import sys
from collections.abc import Container
from typing import Any
from urllib.request import ProxyHandler, build_opener

READINGS = 12_000
BATCH = 500


def post(path: str, **body: object) -> Any:
    with build_opener(ProxyHandler({})).open(f"{sys.argv[1]}/v1{path}", json.dumps(body).encode()) as response:
        return json.load(response)


def consume(topic: str, subscription: str, kind: str, count: int, acked: Container[int], failed: Container[int] = ()) -> None:
    """Receives `count` messages, settles those with the given offsets, and releases the others without an attempt."""
    path = f"/topics/default/{topic}"
    handle = post(f"{path}:attach", subscription=subscription, consumer="recorder", type=kind)["handle"]
    received = 0
    while received < count:
        batch = min(count - received, BATCH)
        messages = post(f"{path}:receive", handle=handle, max=batch, received=received, wait_ms=30_000)["messages"]
        received += len(messages)
        receipts = {int(message["id"].split("@")[1]): message["receipt"] for message in messages}
        acks = [receipt for offset, receipt in receipts.items() if offset in acked]
        nacks = [{"receipt": receipt, "reason": "no paper"} for offset, receipt in receipts.items() if offset in failed]
        assert not post("/settle", ack=acks, nack=nacks)["stale"]
    post(f"{path}:receive", handle=handle, close=True)


def record_events() -> None:
    consume("events", "exclusive", "exclusive", 10, acked={0, 1, 2, 3, 6, 8})
    consume("events", "failover", "failover", 10, acked={0, 1, 2, 3, 4, 7})
    consume("events", "shared", "shared", 10, acked={0, 1, 2, 5, 9}, failed={3})
    # A single failure uses up the attempts of these three.
    for subscription in ("dead-letters", "drops"):
        consume("events", subscription, "shared", 5, acked={0, 2, 4}, failed={1})
    consume("events", "blocks", "exclusive", 3, acked={0, 1}, failed={2})


def record_readings() -> None:
    """Acknowledges every other message, which makes the progress so large that it gets a file of its own."""
    for first in range(0, READINGS, BATCH):
        post("/topics/default/readings:batch", messages=[{"text": str(n)} for n in range(first, first + BATCH)])
    consume("readings", "sparse", "shared", READINGS, acked=range(0, READINGS, 2))


if __name__ == "__main__":
    record_events()
    record_readings()
