"""What the relay's tests have in common."""

import itertools
import json
import logging
import unittest
from collections.abc import Callable, Iterable
from typing import Any
from unittest import mock

import psycopg
import support
from brokers import Broker, wait_until
from danube_tasks import SyncClient, outbox
from danube_tasks.outbox import _loop
from danube_tasks.outbox._postgres import PostgresStore
from danube_tasks.outbox._psycopg import store_at

#: A claim that no test outlasts.
LONG = 3600
_numbers = itertools.count()


class Watched:
    """A store that records its calls, and runs `before[name]` and `after[name]` once around a call."""

    def __init__(self, store: PostgresStore) -> None:
        self.store = store
        self.calls: list[str] = []
        self.before: dict[str, Callable[[], object]] = {}
        self.after: dict[str, Callable[[], object]] = {}

    def __getattr__(self, name: str) -> Callable[..., Any]:
        def call(*arguments: Any) -> Any:
            self.before.pop(name, bool)()
            result = getattr(self.store, name)(*arguments)
            self.calls.append(name)
            self.after.pop(name, bool)()
            return result

        return call


class _Lines(logging.Handler):
    def __init__(self) -> None:
        super().__init__()
        self.lines: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.lines.append(record.getMessage())


class RelayCase(unittest.TestCase):
    """Each test has an empty table in the database at `url`, and a `topic` of its own."""

    pooled = False
    url: str

    @classmethod
    def setUpClass(cls) -> None:
        cls.url = support.database(pooled=cls.pooled)

    def setUp(self) -> None:
        self.broker = support.broker()
        self.topic = f"/default/relayed{next(_numbers)}"
        self.sql(f"DROP TABLE IF EXISTS danube_outbox; {outbox.SCHEMA}")
        logger, handler = logging.getLogger("danube_tasks"), _Lines()
        self.addCleanup(logger.setLevel, logger.level)
        self.addCleanup(logger.removeHandler, handler)
        logger.setLevel(logging.DEBUG)
        logger.addHandler(handler)
        self.log = handler.lines
        # A refused row would briefly lose its error while the relay tries it again.
        self.enterContext(mock.patch.object(_loop, "_REQUEUE_S", LONG))

    def connect(self, **options: Any) -> psycopg.Connection[Any]:
        return psycopg.connect(self.url, prepare_threshold=None, **options)

    def sql(self, text: str, *parameters: object) -> list[Any]:
        with self.connect(autocommit=True) as connection:
            cursor = connection.execute(text, parameters or None)
            return cursor.fetchall() if cursor.description else []

    def insert(self, values: Iterable[object], topic: str | None = None, **columns: object) -> None:
        """Commits a row for each value, as JSON."""
        topic = self.topic if topic is None else topic
        columns = {"topic": topic, "attributes": '{"content-type": "application/json"}', **columns}
        payloads = [json.dumps(value).encode() for value in values]
        into = f"INSERT INTO danube_outbox ({', '.join(columns)}, payload)"
        self.sql(f"{into} SELECT {'%s, ' * len(columns)} unnest(%s::bytea[])", *columns.values(), payloads)

    def count(self, condition: str = "true") -> int:
        return self.sql(f"SELECT count(*) FROM danube_outbox WHERE {condition}")[0][0]

    def store(self) -> PostgresStore:
        store = store_at(self.url)
        self.addCleanup(store.close)
        return store

    def relay(self, store: Any = None, broker: Broker | None = None, token: str | None = None, **options: Any) -> outbox.Relay:
        broker = broker or self.broker
        client = SyncClient(broker.url, token=token, ca=broker.ca)
        relay = outbox.Relay(store or self.url, client, **{"poll": 0.02, "claim": LONG, "grace": 90, **options})
        return self.enterContext(relay)

    def drained(self) -> None:
        wait_until(lambda: not self.count("task IS NULL AND error IS NULL"), "the outbox is drained")

    def logged(self, text: str) -> None:
        wait_until(lambda: any(text in line for line in self.log), f"the log has {text!r}")

    def values(self, topic: str | None = None, broker: Broker | None = None) -> list[Any]:
        return [json.loads(payload) for payload in (broker or self.broker).payloads(topic or self.topic)]

    def errors(self) -> list[str]:
        return [error for (error,) in self.sql("SELECT error FROM danube_outbox WHERE error IS NOT NULL ORDER BY id")]

    def expire_claims(self) -> None:
        self.sql("UPDATE danube_outbox SET claimed_until = now() WHERE producer IS NOT NULL")

    def create_queue(self, *flags: object) -> None:
        self.broker.ctl("topics", "create", self.topic, "--intent", "task_queue", *flags)
