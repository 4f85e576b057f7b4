"""A task from the outbox equals one that a client submits, in Python and TypeScript."""

import json
import os
import subprocess
import sys
import unittest
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import Any

import psycopg
import support
from brokers import TIMEOUT_S, wait_until
from danube_tasks import InvalidPayload, Queue, Refused, Submission, SyncClient, around_submit, outbox

AT = "2100-01-01T00:00:00Z"
LARGE = 4_128_768 - 400

# The data and the options of a task.
ACCEPTED: list[tuple[Any, dict[str, Any]]] = [
    (None, {}),
    ({"text": "é😀\0", "list": [1, 2.5, True]}, {"attributes": {"é": '😀\\u0000"', "": ""}}),
    ("text", {"attributes": {"content-type": "text/html"}}),
    (1, {"key": "k" * 512, "weight": 2, "concurrency": 2**32 - 1, "rate": "10/min", "cost": 3, "priority": "HIGH"}),
    (2, {"at": AT, "expires": "2101-01-01", "dedup": "d", "keep": "once-more", "dedup_window": "1h", "root": "tree"}),
    (3, {"key": "", "attributes": {"x-danube-rate": "+1/5 s"}}),
]
# The topic and the options of a task that the broker refuses, and a part of the outbox's refusal.
REFUSED: list[tuple[str, dict[str, Any], str]] = [
    ("two words", {}, "not a topic name"),
    ("/jobs", {}, "not a topic name"),
    ("a/../b", {}, "not a topic name"),
    ("a/*", {}, "not a topic name"),
    ("é" * 128, {}, "255 bytes"),
    ("/abc" * 257, {}, "1024 bytes"),
    ("jobs", {"priority": "soon"}, "`priority`"),
    ("jobs", {"key": "é" * 257}, "`key`"),
    ("jobs", {"weight": 0}, "`weight`"),
    ("jobs", {"concurrency": 2**32}, "`concurrency`"),
    ("jobs", {"concurrency": 1.5}, "`concurrency`"),
    ("jobs", {"rate": "often"}, "`rate`"),
    ("jobs", {"rate": "0/s"}, "`rate`"),
    ("jobs", {"rate": "1/0s"}, "`rate`"),
    ("jobs", {"dedup": ""}, "`dedup`"),
    ("jobs", {"dedup": "d", "keep": "all"}, "`keep`"),
    ("jobs", {"dedup": "d", "dedup_window": "36526d"}, "100 years"),
    ("jobs", {"at": "2200-01-01"}, "2200"),
    ("jobs", {"at": AT, "expires": AT}, "expire before"),
    ("jobs", {"attributes": {"x-danube-expires-at-ms": "soon"}}, "`expires`"),
    ("jobs", {"attributes": {"n" * 16_385: ""}}, "16384"),
    ("jobs", {"attributes": {"n": "v" * (1 + 2**20)}}, "1048576"),
    ("jobs", {"attributes": {str(number): "" for number in range(10_000)}}, "attributes; at most"),
]
# The same for what PostgreSQL cannot store.
UNSTORABLE: list[tuple[str, dict[str, Any], str]] = [
    ("jobs\0", {}, "NUL"),
    ("jobs", {"attributes": {"\0": ""}}, "NUL"),
    ("jobs", {"dedup": "\0"}, "NUL"),
    ("jobs", {"schema": "\0"}, "NUL"),
    ("jobs\ud800", {}, "surrogate|not a topic name"),
    ("jobs", {"attributes": {"\udc00": ""}}, "surrogate|well-formed"),
    ("jobs", {"key": "\ud800"}, "surrogate|well-formed"),
    ("jobs", {"schema": "\ud800"}, "surrogate|well-formed"),
]


@dataclass
class Email:
    to: str
    on: date


class Submit(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        cls.url = support.outbox_database()
        cls.broker = support.broker()
        cls.client = cls.enterClassContext(SyncClient(cls.broker.url, timeout=TIMEOUT_S))
        cls.enterClassContext(outbox.Relay(cls.url, cls.client))

    def setUp(self) -> None:
        self.connection = self.enterContext(psycopg.connect(self.url, autocommit=True))

    def relayed(self, ticket: str) -> str:
        wait_until(lambda: outbox.task_id(self.connection, ticket), "the task is relayed")
        return str(outbox.task_id(self.connection, ticket))

    def assert_relayed_like(self, direct: str, relayed: str, tickets: list[str]) -> None:
        """Compares two topics."""
        self.assertEqual(self.relayed(tickets[-1]), f"/default/{relayed}@{len(tickets) - 1}")
        expected = self.stored(direct)
        for task, ticket in zip(expected, tickets, strict=True):
            task["attributes"]["outbox-id"] = ticket
        self.assertEqual(self.stored(relayed), expected)

    def stored(self, topic: str) -> list[dict[str, Any]]:
        found = self.broker.ctl_json("topics", "peek", topic, "--from", "earliest", "--count", "100")
        return [{name: task[name] for name in ("payload", "encoding", "routing_key", "attributes")} for task in found]

    def test_a_relayed_task_equals_a_submitted_one(self) -> None:
        tasks = [
            *ACCEPTED,
            (b"\0\xff", {}),
            (b"<p>", {"attributes": {"content-type": "text/html", b"bytes": b"\xc3\xa9"}}),
            (Email("ann", date(2027, 1, 2)), {}),
        ]
        with self.connection.transaction():
            tickets = [outbox.submit(self.connection, "py-relayed", data, track=True, **options) for data, options in tasks]
        for data, options in tasks:
            self.client.submit("py-direct", data, **options)
        self.assert_relayed_like("py-direct", "py-relayed", tickets)

    def test_a_topic_with_a_schema_stores_the_same(self) -> None:
        schema = {"type": "record", "name": "Email", "fields": [{"name": "to", "type": "string"}]}
        self.broker.ctl("schemas", "register", "submit-email", "--schema-type", "avro", "--schema", json.dumps(schema))
        tasks = [{"to": "ann"}, b"\x04bo"]
        tickets = [outbox.submit(self.connection, "avro-relayed", data, schema="submit-email", track=True) for data in tasks]
        for data in tasks:
            self.client.submit("avro-direct", data, schema="submit-email")
        self.assert_relayed_like("avro-direct", "avro-relayed", tickets)

    def test_a_bad_task_raises_before_its_insert(self) -> None:
        with self.connection.transaction():
            for topic, options, reason in REFUSED + UNSTORABLE:
                with self.subTest(reason, topic=ascii(topic[:20])):
                    self.assertRaisesRegex(Refused, reason, outbox.submit, self.connection, topic, **options)
            emails = Queue[Email, None]("typed")
            self.assertRaises(InvalidPayload, outbox.submit, self.connection, emails, 1)
            self.assertRaisesRegex(TypeError, "no option", outbox.submit, self.connection, "jobs", dealy=1)
            self.assertRaises(TypeError, outbox.submit, self.connection, "jobs", object())
            self.assertRaisesRegex(Refused, "send a reference", outbox.submit, self.connection, "jobs", bytes(LARGE + 400))
            largest = outbox.submit(self.connection, "größte", bytes(LARGE), track=True)
            typed = outbox.submit(self.connection, emails, Email("ann", date.min), track=True)
        self.assertEqual([self.relayed(largest), self.relayed(typed)], ["/default/größte@0", "/default/typed@0"])

    def test_the_broker_refuses_the_same(self) -> None:
        for topic, options, reason in REFUSED:
            with self.subTest(reason, topic=topic[:20]):
                self.assertRaises(Refused, self.client.submit, topic, **options)

    def test_middleware_sees_a_submit(self) -> None:
        seen = []

        def label(submission: Submission) -> Any:
            submission.attributes["tenant"] = "ann"
            submission.options["priority"] = "high"
            seen.extend([submission.method, submission.topic, (yield)])

        self.addCleanup(around_submit(label).remove)
        ticket = outbox.submit(self.connection, "labelled", track=True)
        self.assertEqual(seen, ["submit", "/default/labelled", ticket])
        self.relayed(ticket)
        attributes = self.broker.messages("labelled")[0].attributes
        self.assertEqual((attributes["tenant"], attributes["x-danube-priority"]), ("ann", "high"))

    def test_a_task_continues_the_trace_unless_that_makes_it_too_large(self) -> None:
        # A tracer provider cannot be removed, so it gets a process of its own.
        program = f"""if True:
            import sys, psycopg
            from danube_tasks import outbox
            from opentelemetry import trace
            from opentelemetry.sdk.trace import TracerProvider
            trace.set_tracer_provider(TracerProvider())
            with psycopg.connect(sys.argv[1]) as connection, trace.get_tracer("app").start_as_current_span("view") as span:
                outbox.submit(connection, "traced-large", bytes({LARGE + 80}))
                print(outbox.submit(connection, "traced", track=True), format(span.get_span_context().trace_id, "032x"))
        """
        ticket, trace = subprocess.check_output([sys.executable, "-c", program, self.url], text=True, timeout=TIMEOUT_S).split()
        self.relayed(ticket)
        self.assertIn(trace, self.broker.messages("traced")[0].attributes["traceparent"])

    def test_typescript_follows_the_same_rules(self) -> None:
        cases = {"accepted": ACCEPTED, "refused": REFUSED + UNSTORABLE, "large": LARGE}
        servers = {"database": self.url, "empty": support.database(), "broker": self.broker.http_url}
        output = subprocess.check_output(
            [os.environ["NODE"], Path(__file__).with_name("submit.mjs")],
            input=json.dumps({**cases, **servers}).replace("dedup_window", "dedupWindow"),
            text=True,
            timeout=3 * TIMEOUT_S,
        )
        self.assert_relayed_like("ts-direct", "ts-relayed", json.loads(output))

    def test_the_typescript_of_the_guide_runs(self) -> None:
        guide = (Path(__file__).parents[2] / "docs/clients/outbox.md").read_text()
        self.connection.execute("CREATE TABLE users (name text)")
        output = subprocess.check_output(
            [os.environ["NODE"], "--input-type=module", "--eval", guide.split("```ts\n")[1].split("```")[0]],
            cwd=os.environ["TYPESCRIPT_PACKAGE"],
            env={**os.environ, "DATABASE_URL": self.url},
            text=True,
            timeout=TIMEOUT_S,
        )
        self.assertEqual(self.client.get(self.relayed(output.split()[0])).state, "delayed")
