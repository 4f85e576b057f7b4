"""The base of the forwarding tests: a broker that stands for the cluster, a proxy in front of it, and edges."""

import shutil
import subprocess
import unittest
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from brokers import Broker, wait_until
from harness import Device, Edge
from proxy import Proxy

TOPIC = "/plant/ingest"
#: Keeps data directories small, and makes the forwarder read sealed segments too.
SMALL_FILES = {"storage": {"journal_file_bytes": 1 << 20}}


def numbered(first: int, end: int, size: int = 0) -> list[bytes]:
    return [str(number).encode().ljust(size) for number in range(first, end)]


def publish(edge: Edge, payloads: Sequence[bytes], topic: str = "hall/1") -> None:
    with Device(edge) as device:
        assert device.publish_all(topic, payloads) == len(payloads)


def drain(edge: Edge) -> None:
    try:
        wait_until(lambda: edge.status()["backlog"] == 0)
    except AssertionError as error:
        raise AssertionError(f"{edge.status()}\n{edge.log.read_text()[-3000:]}") from error


def wait_for_error(edge: Edge, text: str) -> None:
    wait_until(lambda: text in (edge.status()["last_error"] or ""))


def copy_directory(source: Path, target: Path) -> None:
    shutil.rmtree(target, ignore_errors=True)
    subprocess.run(["cp", "-a", source, target], check=True)


def enforce_integers(cluster: Broker) -> None:
    cluster.register_schema("plant/readings", {"type": "integer"})
    policy = ["--validation-policy", "enforce", "--enable-payload-validation"]
    cluster.ctl("topics", "configure-schema", TOPIC, "--subject", "plant/readings", *policy)


class UplinkCase(unittest.TestCase):
    def setUp(self) -> None:
        self.cluster = self.enterContext(Broker(config=SMALL_FILES))
        self.cluster.ctl("namespaces", "create", "plant")
        self.cluster.ctl("topics", "create", TOPIC, "--intent", "event_stream")
        self.proxy = self.enterContext(Proxy(self.cluster.grpc))

    def start_edge(self, *mappings: dict[str, str], **keys: Any) -> Edge:
        config = {**SMALL_FILES, "edge": keys, "mqtt": {"topic_mappings": mappings} if mappings else {}}
        return self.enterContext(Edge(self.proxy.url, config=config))

    def assert_forwarded(self, edge: Edge, expected: Sequence[bytes], topic: str = TOPIC) -> None:
        drain(edge)
        found = self.cluster.payloads(topic)
        # Comparing long lists with assertEqual takes minutes when they differ.
        differences = [(one[:20], other[:20]) for one, other in zip(found, expected, strict=False) if one != other]
        self.assertEqual((len(found), differences[:3]), (len(expected), []))
