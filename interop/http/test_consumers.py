"""Subscription types, start reports, recalls and patterns in `:attach`, `:receive` and `:pull`."""

import unittest
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from brokers import Broker
from harness import Api, BrokerCase, PatientApi


def attach(api: Api, topic: str, **options: Any) -> Any:
    return api.call(f"/topics{topic}:attach", **({"subscription": "workers", "consumer": "c"} | options))


def receive(api: Api, topic: str, handle: str, count: int) -> list[Any]:
    """Returns the first `count` messages of a handle."""
    messages: list[Any] = []
    while len(messages) < count:
        options = {"received": len(messages), "max": count - len(messages), "wait_ms": 60_000}
        messages += api.call(f"/topics{topic}:receive", handle=handle, **options)["messages"]
    return messages


def texts(messages: list[Any]) -> list[str]:
    return [message["text"] for message in messages]


def check_block_recalls(api: Api, topic: str) -> None:
    api.broker.ctl("topics", "create-subscription", topic, "-s", "workers", "--type", "exclusive")
    api.broker.ctl("topics", "set-failure-policy", topic, "-s", "workers", "--max-redelivery-count", "0")
    for _ in range(5):
        api.publish(topic)
    attached = attach(api, topic, type="keep", reports_starts=True)
    handle = attached.pop("handle")
    assert attached == {"topics": [], "knows_starts": True, "type": "exclusive"}, attached
    first, *_ = receive(api, topic, handle, 3)
    assert first["awaits_start"] and first["is_last_attempt"], first
    assert api.settle(start=[first["receipt"]])["stale"] == []
    api.settle(nack=[{"receipt": first["receipt"]}])
    for wanted in (0, 10):
        answer = api.call(f"/topics{topic}:receive", handle=handle, received=3, max=wanted, wait_ms=0)
        assert answer == {"messages": [], "recalled": 3}, answer


class Consumers(BrokerCase):
    def create_stream(self, topic: str, *payloads: bytes) -> None:
        self.broker.ctl("topics", "create", topic, "--intent", "event_stream")
        for payload in payloads:
            self.api.publish(topic, payload)

    def pull(self, topic: str, **options: Any) -> Any:
        return self.api.call(f"/topics{topic}:pull", subscription="workers", max=10, **options)

    def test_bad_options_create_nothing(self) -> None:
        self.create_stream(self.topic)
        cases = [
            ("attach", {"consumer": "c", "key_filters": ["a"]}, "needs the type `key_shared`"),
            ("attach", {"consumer": "c", "type": "keep", "key_filters": ["a"]}, "needs the type `key_shared`"),
            ("attach", {"consumer": "c", "concurrency": 1, "reports_starts": True}, "not both"),
            ("attach", {"consumer": "c", "concurrency": 0}, "nonzero"),
            ("pull", {"type": "exclusive"}, "attach a consumer instead"),
            ("pull", {"position": "soon"}, "soon"),
        ]
        for verb, body, text in cases:
            self.assert_error(self.api.post(f"{self.path}:{verb}", json={"subscription": "workers"} | body), 400, text)
        self.assertNotIn("workers", self.broker.ctl("topics", "describe", self.topic))

    def test_a_key_without_a_consumer_waits_and_is_named(self) -> None:
        def take(region: str) -> list[str]:
            handle = attach(self.api, self.topic, consumer=region, type="key_shared", key_filters=[f"{region}-*"])["handle"]
            messages = receive(self.api, self.topic, handle, 2)
            self.api.settle(ack=[message["receipt"] for message in messages])
            return sorted(texts(messages))

        for key in ("eu-1", "us-1", "eu-2", "us-2"):
            self.api.publish(self.topic, key.encode(), {"Danube-Key": key})
        self.assertEqual(take("eu"), ["eu-1", "eu-2"])
        self.assertIn("offset 1 has key `us-1`", self.broker.ctl("topics", "why", self.topic))
        self.assertEqual(take("us"), ["us-1", "us-2"])

    def test_a_block_is_reported_to_the_next_request(self) -> None:
        self.broker.ctl("topics", "create", self.topic, "--intent", "audit_log")
        check_block_recalls(self.api, self.topic)

    def test_a_seek_ends_a_waiting_request(self) -> None:
        self.create_stream(self.topic, b"a", b"b")
        handle = attach(self.api, self.topic, position="earliest", reports_starts=True)["handle"]
        receive(self.api, self.topic, handle, 2)
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(self.api.call, f"{self.path}:receive", handle=handle, max=0, wait_ms=60_000)
            self.broker.ctl("topics", "seek", self.topic, "-s", "workers", "--to", "latest", "--yes")
            self.assertEqual(waiting.result(timeout=50), {"messages": [], "recalled": 2})

    def test_a_renewed_message_in_a_buffer_uses_no_attempt(self) -> None:
        self.create_stream(self.topic, b"started", b"buffered")
        handle = attach(self.api, self.topic, position="earliest", reports_starts=True, backoff_ms=1)["handle"]
        started, buffered = receive(self.api, self.topic, handle, 2)
        self.api.settle(start=[started["receipt"]], extend=[{"receipt": buffered["receipt"], "lease_ms": 600_000}])
        again = receive(self.api, self.topic, attach(self.api, self.topic, reports_starts=True)["handle"], 2)
        self.assertEqual({message["text"]: message["attempt"] for message in again}, {"started": 2, "buffered": 1})

    def test_neither_a_pull_nor_an_attachment_creates_a_deleted_subscription(self) -> None:
        self.create_stream(self.topic)
        self.pull(self.topic)
        self.broker.ctl("topics", "unsubscribe", self.topic, "-s", "workers", "--yes")
        for verb, body in (("pull", {}), ("attach", {"consumer": "c"})):
            self.assert_error(self.api.post(f"{self.path}:{verb}", json={"subscription": "workers"} | body), 409, "was deleted")

    def test_a_consumer_of_another_type_is_refused(self) -> None:
        self.create_stream(self.topic)
        self.pull(self.topic, type="key_shared")
        for verb, body in (("pull", {}), ("attach", {"consumer": "c"})):
            refused = self.api.post(f"{self.path}:{verb}", json={"subscription": "workers", "type": "shared"} | body)
            self.assert_error(refused, 409, "is key_shared")
        self.assertEqual(self.pull(self.topic)["type"], "key_shared")
        for _ in range(2):
            self.api.publish(self.topic, headers={"Danube-Key": "k"})
        self.assertEqual(len(self.api.pull(self.topic, max=10, type="keep")), 1)

    def test_a_listing_subscribes_to_the_topics_that_are_new(self) -> None:
        old, first, new, branch = (f"{self.topic}/{name}" for name in ("old", "first", "new", "branch"))
        self.create_stream(old, b"old")
        self.create_stream(first)
        attach(self.api, first)
        self.create_stream(new, b"new")
        self.broker.ctl("topics", "branch", old, branch)
        self.api.publish(branch, b"own")
        self.assertEqual(len(attach(self.api, f"{self.topic}/*")["topics"]), 4)
        handles = {topic: attach(self.api, topic)["handle"] for topic in (old, new, branch)}
        received = [texts(receive(self.api, topic, handle, 1)) for topic, handle in handles.items()]
        self.assertEqual(received, [["old"], ["new"], ["own"]])

    def test_a_pull_on_a_pattern_skips_what_a_branch_has_inherited(self) -> None:
        self.create_stream(self.topic, b"inherited")
        self.broker.ctl("topics", "branch", self.topic, f"{self.topic}/branch")
        self.api.publish(f"{self.topic}/branch", b"own")
        self.assertEqual(texts(self.api.pull(f"{self.topic}/*", max=10)), ["own"])

    def test_the_start_of_a_pull_does_not_apply_to_a_new_topic(self) -> None:
        self.create_stream(f"{self.topic}/old", b"old")
        self.assertEqual(self.pull(f"{self.topic}/*", position="latest"), {"messages": []})
        self.create_stream(f"{self.topic}/new", b"new")
        self.assertEqual(texts(self.api.pull(f"{self.topic}/*", max=10, position="latest")), ["new"])

    def test_a_pull_on_a_pattern_names_the_topics_that_refuse_it(self) -> None:
        held, ordered = f"{self.topic}/held", f"{self.topic}/ordered"
        self.create_stream(held)
        self.create_stream(f"{self.topic}/free")
        self.broker.ctl("topics", "create", ordered, "--intent", "event_stream", "--ordered")
        handle = attach(self.api, held, type="exclusive")["handle"]
        self.api.headers["X-Danube-Runs-Workflows"] = "true"
        left_out = sorted(self.pull(f"{self.topic}/*")["left_out"])
        self.assertEqual([text.split("`")[1] for text in left_out], [held, ordered])
        self.assert_error(self.api.post(f"/topics{ordered}:pull", json={"subscription": "workers"}), 409, "is ordered")
        self.api.call(f"/topics{held}:receive", handle=handle, close=True)
        self.api.publish(held, b"joined")
        self.assertEqual(texts(self.api.pull(f"{self.topic}/*")), ["joined"])


class Forwarded(unittest.TestCase):
    def test_options_recalls_and_warnings_pass_through_another_broker(self) -> None:
        gateway, *_ = self.enterContext(Broker.cluster())
        node = next(line.split()[0] for line in gateway.ctl("brokers", "list").splitlines() if gateway.grpc in line)
        gateway.ctl("brokers", "unload", "--broker-id", node)
        api = self.enterContext(PatientApi(gateway))
        blocked, keyed, held = (f"/default/far/{name}" for name in ("blocked", "keyed", "held"))
        for topic in (blocked, keyed, held):
            gateway.ctl("topics", "create", topic, "--intent", "audit_log", "--persistence", "wal")
        check_block_recalls(api, blocked)

        gateway.ctl("topics", "create-subscription", keyed, "-s", "workers", "--type", "key_shared")
        gateway.ctl("topics", "set-failure-policy", keyed, "-s", "workers", "--max-redelivery-count", "4")
        attached = attach(api, keyed, type="key_shared", key_filters=["eu-*"], concurrency=2, retries=1)
        self.assertIn("an operator has set 4 retries", attached["warning"])
        for key in ("us-1", "eu-1"):
            api.publish(keyed, headers={"Danube-Key": key})
        [message] = receive(api, keyed, attached["handle"], 1)
        self.assertEqual((message["key"], "idempotency_key" in message), ("eu-1", True))

        attach(api, held, type="exclusive")
        left_out = api.call("/topics/default/far/*:pull", subscription="workers")["left_out"]
        self.assertEqual({text.split("`")[1] for text in left_out}, {blocked, held})
