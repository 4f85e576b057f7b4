"""`/v1/publish`, which stores a batch in each of several topics."""

import time
import unittest
from typing import Any

from brokers import TIMEOUT_S, Broker
from harness import Api, BrokerCase


def entry(topic: str, *texts: str, **options: Any) -> dict[str, Any]:
    return {"topic": topic, "batch": {"messages": [{"text": text} for text in texts], "producer": "p", "sequence": 1} | options}


def outcomes_of(api: Api, entries: list[Any]) -> list[Any]:
    """Returns for each entry the kind of its error, or for each of its messages the id or the kind of its error."""
    return [
        each["error"]["kind"] if "error" in each else [result.get("id") or result["error"]["kind"] for result in each["results"]]
        for each in api.call("/publish", entries=entries)["entries"]
    ]


def publish(api: Api, entries: list[Any], retries: int = 0) -> list[Any]:
    """Repeats the request until at most `retries` entries are in doubt, because a busy broker can be late with any."""
    deadline = time.monotonic() + TIMEOUT_S
    while (outcomes := outcomes_of(api, entries)).count("retry") > retries and time.monotonic() < deadline:
        pass
    return outcomes


class Entries(BrokerCase):
    def test_each_entry_is_handled_like_a_batch_and_can_be_repeated_as_one(self) -> None:
        new, split, typed, missing = (f"{self.topic}-{name}" for name in ("new", "split", "typed", "missing"))
        self.broker.ctl("topics", "create", split, "--intent", "task_queue", "--partitions", "1")
        self.broker.register_schema("counts", {"type": "integer"})
        self.broker.ctl("topics", "create", typed, "--intent", "task_queue")
        self.broker.ctl("topics", "configure-schema", typed, "--subject", "counts", "--validation-policy", "enforce",
                        "--enable-payload-validation")  # fmt: skip
        entries = [
            entry(new, "a", "b"),
            entry(missing, "c", must_exist=True),
            entry(split, "d"),
            entry("no name", "e"),
            entry(typed, '"text"', "7"),
        ]
        expected = [[f"{new}@0", f"{new}@1"], "not_found", [f"{split}-part-0@0"], "invalid", ["invalid", f"{typed}@0"]]
        self.assertEqual(publish(self.api, entries), expected)
        self.assertEqual(publish(self.api, entries), expected)
        repeated = self.api.call(f"/topics{new}:batch", **entries[0]["batch"])
        self.assertEqual([result["id"] for result in repeated["results"]], expected[0])
        self.assertEqual([message["text"] for message in self.api.pull_all(new, 2)], ["a", "b"])
        self.assertEqual((self.api.publish(new), self.api.has_topic(missing)), (f"{new}@2", False))

    def test_a_malformed_request_stores_nothing(self) -> None:
        for other, text in [(entry(self.topic, "b"), "same topic"), (entry("/default/other", "b", key="k"), "unknown field")]:
            self.assert_error(self.api.post("/publish", json={"entries": [entry(self.topic, "a"), other]}), 400, text)
        self.assertFalse(self.api.has_topic(self.topic))


class Shares(BrokerCase):
    environment = {"DANUBE_LIMITS__REQUEST_BYTES": str(256 << 10)}

    def test_each_entry_in_progress_counts_as_a_request(self) -> None:
        entries = [entry(f"{self.topic}-{number}", "") for number in range(200)]
        answers = self.api.call("/publish", entries=entries)["entries"]
        refused = ["limits.request_bytes" in each.get("error", {}).get("message", "") for each in answers]
        self.assertEqual((refused[0], refused[-1]), (False, True))


class Cluster(unittest.TestCase):
    def test_entries_are_forwarded_and_a_topic_without_an_owner_fails_alone(self) -> None:
        gateway, owner, victim = self.enterContext(Broker.cluster())
        listed = gateway.ctl("brokers", "list").splitlines()
        node = {broker: next(line.split()[0] for line in listed if broker.grpc in line) for broker in (gateway, owner, victim)}
        for broker in (gateway, owner):
            gateway.ctl("brokers", "unload", "--broker-id", node[broker])
        gateway.ctl("topics", "create", "stranded", "--intent", "task_queue", "--persistence", "wal")
        gateway.ctl("brokers", "activate", "--broker-id", node[owner])
        gateway.ctl("topics", "create", "served", "--intent", "task_queue", "--persistence", "wal")
        self.assertIn(f"Broker ID: {node[owner]}", gateway.ctl("topics", "describe", "served"))
        victim.kill()
        api = self.enterContext(Api(gateway))
        entries = [entry("/default/stranded", "a"), entry("/default/served", "b")]
        self.assertEqual(publish(api, entries, retries=1), ["retry", ["/default/served@0"]])
        self.assertIn(owner.http_url, api.post("/publish", json={"entries": entries[1:]}).headers["x-danube-brokers"])
