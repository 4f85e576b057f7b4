"""The depth of a queue, and the metrics, overview and commands that must agree with it."""

import re
import time
import unittest
from collections import Counter
from typing import Any

from brokers import Broker, wait_until
from harness import Api, BrokerCase, assert_becomes

WEEK_MS = 7 * 86_400_000
STATES = ("ready", "running", "delayed", "parked", "blocked", "paused")
#: The headers of a publish that can be repeated.
ONCE = {"Danube-Producer": "test", "Danube-Sequence": "1"}


def now_ms() -> int:
    return int(time.time() * 1000)


class Depth(BrokerCase):
    def submit(self, count: int, topic: str | None = None, **attributes: object) -> None:
        named = {f"x-danube-{name.replace('_', '-')}": str(value) for name, value in attributes.items()}
        message = {"text": "job", "attributes": named}
        self.api.call(f"/topics{topic or self.topic}:batch", messages=[message] * count)

    def depth(self, topic: str | None = None, **query: str) -> Any:
        return self.api.depth(topic or self.topic, **query)

    def counts(self, topic: str | None = None, **query: str) -> dict[str, int]:
        depth = self.depth(topic, **query)
        return {state: depth[state] for state in STATES if depth[state]}

    def gauge(self, name: str, subscription: str, more: str = "") -> float:
        return self.broker.metric(f'danube_depth_{name}{{topic="{self.topic}",subscription="{subscription}"{more}}}')

    def assert_everywhere(self, subscription: str, **expected: int) -> None:
        self.assertEqual(self.counts(), expected)
        counts = dict.fromkeys(STATES, 0) | expected

        def states_of(depth: Any) -> dict[str, int]:
            return {state: depth[state] for state in STATES}

        assert_becomes(lambda: {state: self.gauge("messages", subscription, f',state="{state}"') for state in STATES}, counts)
        assert_becomes(lambda: states_of(self.figures()["depth"]), counts)
        assert_becomes(lambda: states_of(self.broker.ctl_json("tasks", "depth", "--topic", self.topic)), counts)

    def figures(self) -> Any:
        return self.broker.ctl_json("overview", "--search", self.topic)["rows"][0]["figures"]

    def attention(self) -> list[str]:
        return [item["why"] for item in self.broker.ctl_json("overview")["attention"] if item["topic"] == self.topic]

    def test_many_delayed_tasks_are_cancelled_with_their_root_after_a_restart(self) -> None:
        def finish_new_task() -> None:
            self.submit(1)
            self.api.settle(ack=[message["receipt"] for message in self.api.pull_all(self.topic, 1)])

        self.submit(1, deliver_at_ms=now_ms() + WEEK_MS)
        root = f"{self.topic}@0"
        # Enough for the restarted subscription to pass over some without reading them.
        for _ in range(9):
            self.submit(1000, deliver_at_ms=now_ms() + WEEK_MS, root_msg_id=root)
        finish_new_task()
        self.broker.restart()
        finish_new_task()
        assert_becomes(self.counts, {"delayed": 9001})
        self.api.call(f"/tasks{root}:cancel")
        wait_until(lambda: self.figures()["backlog"] == 0, "the tasks have ended")

    def test_a_queue_that_never_had_a_worker(self) -> None:
        self.submit(50, deliver_at_ms=now_ms() + WEEK_MS)
        self.assert_everywhere("", delayed=50)
        assert_becomes(self.attention, [])
        assert_becomes(lambda: self.gauge("oldest_ready_seconds", ""), 0)
        assert_becomes(lambda: self.gauge("incomplete", ""), 0)
        self.assertGreaterEqual(self.broker.metric('danube_limit_used{limit="delivery_bytes"}'), 50 * 40)
        submitted = now_ms()
        self.submit(49)
        # A time in the past does not make a task older than it is.
        self.submit(1, deliver_at_ms=submitted - WEEK_MS)
        self.assert_everywhere("", ready=50, delayed=50)
        self.assertLess(0, self.depth()["oldest_ready_ms"])
        self.assertLessEqual(self.depth()["oldest_ready_ms"], now_ms() - submitted + 1)
        self.assertEqual(self.counts(subscription="workers"), {"ready": 50, "delayed": 50})
        assert_becomes(lambda: self.gauge("unattended_messages", ""), 50)
        assert_becomes(self.attention, ["no worker: 50 tasks are ready, and the queue has no subscription"])
        assert_becomes(lambda: self.figures()["backlog"], 100)
        self.assertIn(100, [topic["backlog"] for topic in self.broker.ctl_json("topics", "list") if topic["topic"] == self.topic])
        row = rf"{self.topic} +task_queue +\S+ +\S+ +100 +50 +0 +50 +0 "
        wait_until(lambda: re.search(row, self.broker.ctl("overview", "--search", self.topic)))
        self.assertNotIn("Waiting", self.broker.ctl("overview", "--search", self.topic))

    def test_why_and_the_overview_explain_a_queue_without_a_worker(self) -> None:
        def row() -> Any:
            return self.broker.ctl_json("overview", "--search", self.topic)["rows"][0]

        def page(path: str) -> str:
            return self.api.get(f"/../{path}").text

        self.submit(3)
        [reason] = self.broker.ctl_json("topics", "why", self.topic)
        self.assertEqual((reason["backlog"], reason["why"].split(":")[0]), (3, "it has no subscription"))
        self.assertIn("3 tasks are ready. Start a worker", page(self.path[1:]))
        self.broker.ctl("topics", "pause", self.topic)
        self.assertIn("also paused", self.broker.ctl("topics", "why", self.topic))
        self.assertRegex(self.broker.ctl("overview", "--search", self.topic), rf"PAUSED\n{self.topic} .* 3\s*$")
        self.assertTrue(row()["is_paused"])
        self.assertRegex(page(f"topics?search={self.topic}"), r"Paused</span>")
        self.broker.ctl("topics", "resume", self.topic)
        self.assertFalse(row()["is_paused"])

        self.broker.ctl("topics", "create-subscription", self.topic, "--subscription", "workers")
        self.assertRegex(self.broker.ctl("topics", "why", self.topic), rf"^{self.topic} workers: no consumer")
        wait_until(lambda: self.attention() == ["no worker: 3 tasks are ready"])
        [item] = [item for item in self.broker.ctl_json("overview")["attention"] if item["topic"] == self.topic]
        self.assertIn("start a worker", item["next"])

    def test_a_task_that_has_just_become_due_is_young(self) -> None:
        due = now_ms() + 500
        self.submit(1, deliver_at_ms=due)
        wait_until(lambda: self.counts() == {"ready": 1})
        self.assertLessEqual(self.depth()["oldest_ready_ms"], now_ms() - due + 1)

    def test_every_state_through_an_unload_and_a_restart(self) -> None:
        self.create_topic()
        self.submit(8)
        self.submit(3, deliver_at_ms=now_ms() + WEEK_MS)
        receipts = [message["receipt"] for message in self.api.pull_all(self.topic, 4)]
        nack = {"receipt": receipts[1], "delay_ms": 600_000}
        self.api.call("/settle", ack=receipts[:1], nack=[nack], park=[{"receipt": receipts[2], "reason": "why"}])
        expected = {"ready": 4, "running": 1, "delayed": 4, "parked": 1}
        self.assert_everywhere("workers", **expected)
        self.assertEqual(self.depth()["demand"], 5)
        self.broker.ctl("topics", "unload", self.topic)
        self.assertEqual(self.counts(), expected)
        self.broker.restart()
        self.assertEqual(self.counts(), expected)
        states = [self.api.task(f"{self.topic}@{offset}")["state"] for offset in range(11)]
        self.assertEqual(Counter(states), Counter(done=1, retrying=1, parked=1, running=1, waiting=4, delayed=3))

        self.broker.ctl("topics", "pause", self.topic)
        self.assertEqual(self.counts(), {"paused": 4, "running": 1, "delayed": 4, "parked": 1})
        self.assertEqual(self.depth()["oldest_ready_ms"], 0)
        self.broker.ctl("topics", "resume", self.topic)
        self.broker.ctl("topics", "seek", self.topic, "--subscription", "workers", "--to", "earliest", "--yes")
        self.assertEqual(self.counts(), {"ready": 8, "delayed": 3})

    def test_the_task_of_a_worker_that_is_gone_becomes_ready(self) -> None:
        self.create_topic()
        self.broker.ctl("topics", "create-subscription", self.topic, "--subscription", "workers")
        self.submit(1)
        self.api.pull(self.topic, lease_ms=100, worker="gone")
        self.api.pull(self.topic, wait_ms=0, worker="gone", leave=True)
        wait_until(lambda: self.attention() == ["no worker: 1 task is ready"])
        self.assert_everywhere("workers", ready=1)

    def test_cancelled_and_expired_tasks_start_no_worker(self) -> None:
        other = f"{self.topic}-tools"
        parent = self.api.publish(self.topic)
        self.submit(2, root_msg_id="run-7")
        self.submit(4, expires_at_ms=now_ms() + 300)
        self.submit(1)
        self.submit(3, other, parent_msg_id=parent)
        wait_until(lambda: self.counts() == {"ready": 4})
        self.assertEqual(self.counts(other), {"ready": 3})
        self.api.call(f"{self.path}:cancel", root="run-7")
        self.api.call(f"{self.path}:cancel", root=parent)
        self.assertEqual((self.counts(), self.counts(other)), ({"ready": 1}, {}))
        self.submit(5, other, parent_msg_id=parent)
        self.assertEqual(self.counts(other), {})

    def test_a_filter_counts_only_what_it_matches(self) -> None:
        def publish(kind: str, count: int) -> None:
            self.api.call(f"/topics{self.topic}:batch", messages=[{"text": "", "attributes": {"type": kind}}] * count)

        def set_filter(kinds: str) -> None:
            self.broker.ctl("topics", "create-subscription", self.topic, "-s", "refunds", "--filter", f"type={kinds}")

        self.broker.ctl("topics", "create", self.topic, "--intent", "event_stream")
        set_filter("refunded")
        for _ in range(3):
            publish("paid", 999)
            publish("refunded", 1)
        self.assertEqual(self.depth(subscription="refunds")["demand"], 3)
        self.assert_everywhere("refunds", ready=3)
        set_filter("paid")
        self.assertEqual(self.counts(subscription="refunds"), {"ready": 2_997})

    def test_patterns_partitions_and_subscriptions(self) -> None:
        self.broker.ctl("topics", "create", f"{self.topic}/a", "--intent", "task_queue", "--partitions", "3")
        for subscription in ("workers", "audit"):
            self.broker.ctl("topics", "create-subscription", f"{self.topic}/a", "--subscription", subscription)
        for _ in range(3):
            self.submit(2, f"{self.topic}/a")
        self.submit(1_000, f"{self.topic}/b", deliver_at_ms=now_ms() + WEEK_MS)
        self.submit(100, f"{self.topic}/b", deliver_at_ms=now_ms() + WEEK_MS)
        self.assertEqual(self.counts(f"{self.topic}/a"), {"ready": 12})
        self.assertEqual(self.counts(f"{self.topic}/*", subscription="workers"), {"ready": 6, "delayed": 1_100})
        self.assertEqual(self.counts("/nowhere/**"), {})
        self.assert_error(self.api.get(f"{self.path}/c:depth"), 404, "not found")
        self.assert_error(self.api.get(f"{self.path}/a*:depth"), 400, "a*")
        self.assertEqual(self.api.get(f"{self.path}/a:depth", params={"subscription": "a\n"}).status_code, 400)

    def test_polling_loads_no_topic(self) -> None:
        self.submit(3)
        self.broker.ctl("topics", "create", f"{self.topic}-idle", "--intent", "task_queue")
        self.broker.ctl("topics", "create-subscription", f"{self.topic}-idle", "--subscription", "workers")
        for topic in (self.topic, f"{self.topic}-idle"):
            self.broker.ctl("topics", "unload", topic)
        self.assertEqual((self.counts(), self.counts(f"{self.topic}-idle")), ({"ready": 3}, {}))
        for topic in (self.topic, f"{self.topic}-idle"):
            with self.assertRaisesRegex(AssertionError, "no series"):
                self.broker.metric(f'danube_topic_active_subscriptions{{topic="{topic}"}}')


class BrokerDown(unittest.TestCase):
    def test_the_partitions_of_the_other_brokers_are_counted(self) -> None:
        brokers = self.enterContext(Broker.cluster())
        first = brokers[0]
        wait_until(lambda: [broker["broker_status"] for broker in first.ctl_json("brokers", "list")] == ["active"] * 3)
        first.ctl("topics", "create", "jobs", "--intent", "task_queue", "--persistence", "wal", "--partitions", "6")
        owners = [partition["broker_id"] for partition in first.ctl_json("topics", "describe", "jobs")["partitions"]]
        victim_id = owners[0]
        urls = {broker["broker_id"]: broker["broker_addr"] for broker in first.ctl_json("brokers", "list")}
        observer, _, victim = sorted(brokers, key=lambda broker: broker.url == urls[victim_id])
        api = self.enterContext(Api(observer))
        partitions = [f"/default/jobs-part-{number}" for number in range(6)]
        for partition in partitions:
            wait_until(lambda name=partition: api.post(f"/topics{name}:publish", headers=ONCE).ok)
        lost = [name for name, owner in zip(partitions, owners, strict=True) if owner == victim_id]

        victim.kill()
        counts: list[Any] = []

        def is_counted(topic: str) -> bool:
            counts.append(api.get(f"/topics/default/{topic}:depth").json())
            return counts[-1].get("unavailable_partitions") == len(lost)

        for topic in ("jobs", "*"):
            wait_until(lambda name=topic: is_counted(name))
            self.assertEqual(counts[-1]["demand"], 6 - len(lost))
        self.assertEqual(api.get(f"/topics{lost[0]}:depth").status_code, 503)
        with self.assertRaisesRegex(AssertionError, f"the search was incomplete: .*broker {victim_id} did not respond"):
            observer.ctl("tasks", "cancel", f"{lost[0]}@0", "--yes")


if __name__ == "__main__":
    unittest.main()
