"""A test case with a namespace of its own in a shared broker and catalog."""

import atexit
import contextlib
import functools
import itertools
import time
import unittest
from typing import Any

import grpc
from brokers import TIMEOUT_S, Broker
from danube.proto import DanubeApi_pb2 as api
from danube.proto.DanubeApi_pb2_grpc import ProducerServiceStub
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.table import Table
from servers import Exporter, Warehouse

NUMBERS = itertools.count()


@functools.cache
def shared_servers() -> tuple[Warehouse, Broker]:
    stack = contextlib.ExitStack()
    atexit.register(stack.close)
    return stack.enter_context(Warehouse()).start(), stack.enter_context(Broker())


class LakeCase(unittest.TestCase):
    maxDiff = 4000

    def setUp(self) -> None:
        self.warehouse, self.broker = shared_servers()
        self.catalog = self.enterContext(RestCatalog("lake", **self.warehouse.properties()))
        self.new_namespace()

    def new_namespace(self) -> None:
        self.namespace = f"shop{next(NUMBERS)}"
        self.topic = f"/{self.namespace}/events"
        self.published = 0
        self.broker.ctl_json("namespaces", "create", self.namespace)

    def create_topic(self, *flags: object, name: str = "events") -> str:
        topic = f"/{self.namespace}/{name}"
        self.broker.ctl_json("topics", "create", topic, "--intent", "event_stream", *flags)
        return topic

    def publish(self, count: int, topic: str | None = None) -> None:
        """The payloads count up from 0."""
        self.broker.produce(topic or self.topic, list(range(self.published, self.published + count)))
        self.published += count

    def send(self, payload: bytes, **fields: Any) -> None:
        """Publishes a message with any fields, unchecked by a client."""
        with grpc.insecure_channel(self.broker.grpc) as channel:
            stub = ProducerServiceStub(channel)
            request = api.ProducerRequest(producer_name="raw", topic_name=self.topic, dispatch_strategy=1)
            origin = api.MsgID(producer_id=stub.CreateProducer(request, TIMEOUT_S).producer_id, topic_name=self.topic)
            fields.setdefault("publish_time", time.time_ns() // 10**6)
            stub.SendMessage(api.StreamMessage(msg_id=origin, producer_name="raw", payload=payload, **fields), TIMEOUT_S)

    def entry(self, topic: str = "events", table: str = "events") -> dict[str, str]:
        return {"namespace": self.namespace, "topic": topic, "table_name": table}

    def exporter(self, properties: dict[str, str] | None = None, **keys: Any) -> Exporter:
        config = {
            "broker": {"address": self.broker.grpc},
            "catalog": {"type": "rest", "properties": self.warehouse.properties() | (properties or {})},
            "compaction": {"max_flush_interval_seconds": 1},
            "topics": [self.entry()],
        }
        return self.enterContext(Exporter(config | keys))

    def export(self, **keys: Any) -> str:
        return self.exporter(**keys).start("--once").finish()

    def table(self, name: str = "events") -> Table:
        return self.catalog.load_table((self.namespace, name))

    def is_exported(self) -> bool:
        if not self.catalog.table_exists((self.namespace, "events")):
            return False
        offsets = [int(value) for key, value in self.table().properties.items() if key.startswith("danube.next.")]
        return sum(offsets) >= self.published

    def assert_exactly_once(self) -> None:
        rows = self.table().scan("topic != 'foreign'", ("topic", "offset", "payload")).to_arrow().to_pylist()
        self.assertEqual(len({(row["topic"], row["offset"]) for row in rows}), len(rows), "duplicated rows")
        self.assertEqual(sorted(int(row["payload"]) for row in rows), list(range(self.published)))
