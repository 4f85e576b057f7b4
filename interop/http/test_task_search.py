"""Finding tasks by key, and the durations and totals in listings."""

import time
from typing import Any

from brokers import wait_until
from harness import BrokerCase, ok


def attributes(**values: str) -> dict[str, str]:
    return {f"Danube-Attr-x-danube-{name.replace('_', '-')}": value for name, value in values.items()}


class TaskSearch(BrokerCase):
    def listed(self, **query: Any) -> Any:
        return ok(self.api.get("/tasks", params={"topic": self.topic, **query}))

    def ids(self, **query: Any) -> list[str]:
        return [task["id"] for task in self.listed(**query)["tasks"]]

    def settle(self, message: Any, action: str, **fields: Any) -> None:
        self.api.call("/settle", **{action: [{"receipt": message["receipt"], **fields}]})

    def submit_many(self, count: int, key: str) -> None:
        for first in range(0, count, 100):
            self.api.call(f"{self.path}:batch", messages=[{"text": "job", "key": key}] * min(100, count - first))

    def test_the_tasks_of_a_deleted_subscription_are_no_gap_in_a_listing(self) -> None:
        self.api.publish(self.topic)
        self.api.pull(self.topic)
        self.broker.ctl("topics", "unsubscribe", self.topic, "-s", "workers", "--yes")
        waiting = self.api.publish(self.topic)
        self.assertEqual(self.ids(), [waiting])
        self.assertEqual(self.listed()["gaps"], [])

    def test_a_queue_without_a_subscription_lists_its_discarded_and_cancelled_tasks(self) -> None:
        purged = self.api.publish(self.topic)
        self.broker.ctl("topics", "purge", self.topic, "--yes")
        expired = self.api.publish(self.topic, headers=attributes(expires_at_ms="1"))
        parent = self.api.publish(f"{self.topic}-parents")
        child = self.api.publish(self.topic, headers=attributes(parent_msg_id=parent))
        of_tree = self.api.publish(self.topic, headers=attributes(root_msg_id="run-7"))
        self.api.publish(self.topic)
        self.api.call(f"{self.path}-parents:cancel", root=parent)
        self.api.call(f"{self.path}:cancel", root="run-7")
        for state, tasks in [("discarded", [purged, expired]), ("cancelled", [child, of_tree])]:
            self.assertCountEqual(self.ids(state=state), tasks)
            found = self.listed(state=state, limit=1)
            self.assertEqual((found["total"], found["states"], found["gaps"]), (2, {state: 2}, []))

        self.submit_many(201, "later")
        found = self.listed(state="discarded")
        self.assertNotIn("total", found)
        self.assertIn("only its latest 200 tasks were checked", found["gaps"][0])

    def test_each_kind_of_key_is_found_in_every_partition(self) -> None:
        self.create_topic("--partitions", "3")
        routed = self.api.publish(self.topic, headers={"Danube-Key": "acme"})
        tenant = attributes(fairness_key="acme")
        fair = [self.api.publish(self.topic, headers={"Danube-Key": f"order-{n}", **tenant}) for n in range(6)]
        once = self.api.publish(self.topic, headers={"Idempotency-Key": "acme"})
        long = self.api.publish(self.topic, headers={"Idempotency-Key": "k" * 600})
        self.api.publish(self.topic, headers={"Danube-Key": "acme-2"})
        self.assertCountEqual(self.ids(key="acme"), [routed, *fair, once])
        self.assertEqual(self.ids(key="order-4"), [fair[4]])
        self.assertEqual(self.ids(key="k" * 600), [long])
        self.assertEqual(self.listed(key="acm"), {"tasks": [], "states": {}, "topics": [], "gaps": [], "is_truncated": False})
        found = self.broker.ctl_json("tasks", "list", "--key", "order-4")["tasks"]
        self.assertEqual([(task["id"], task["key"], task["routing_key"]) for task in found], [(fair[4], "acme", "order-4")])

    def test_a_finished_task_is_found_after_its_message_is_gone(self) -> None:
        self.create_topic()
        keys = {"Danube-Key": "order-1", "Idempotency-Key": "once", **attributes(fairness_key="shop")}
        done = self.api.publish(self.topic, headers=keys)
        self.settle(self.api.pull(self.topic)[0], "ack", result={"text": "sent"})
        self.broker.ctl("topics", "purge", self.topic, "--yes")
        self.assertEqual(self.broker.messages(self.topic), [])
        waiting = self.api.publish(self.topic, headers={"Danube-Key": "shop"})
        self.assertEqual(self.ids(key="shop"), [waiting, done])
        self.assertEqual(self.ids(key="shop", state="done"), [done])
        self.assertEqual(self.ids(key="order-1") + self.ids(key="once"), [done, done])

    def test_a_long_search_ends_with_a_note_and_still_finds_running_tasks(self) -> None:
        self.create_topic()
        self.submit_many(3000, "big")
        running = self.api.pull(self.topic)[0]["id"]
        found = self.listed(key="big", limit=2)
        self.assertEqual([task["id"] for task in found["tasks"]], [running, f"{self.topic}@2999"])
        self.assertRegex(found["gaps"][0], f"`{self.topic}` was searched back to offset [1-9]")

    def test_finished_tasks_are_counted_beyond_the_limit(self) -> None:
        self.create_topic("--partitions", "2")
        self.submit_many(120, "a")
        self.submit_many(30, "b")
        messages = self.api.pull_all(self.topic, 150)
        for message in messages[:3]:
            self.settle(message, "nack", error={"message": "no", "permanent": True})
        self.api.call("/settle", ack=[message["receipt"] for message in messages[3:]])
        wait_until(lambda: self.listed(state="dead_lettered")["total"] == 3)
        self.assertEqual([self.listed(state=state, limit=1)["total"] for state in ("done", "failed", "cancelled")], [147, 3, 0])

    def test_a_retry_waits_only_since_it_was_retried(self) -> None:
        self.create_topic()
        failed = self.api.publish(self.topic)
        self.settle(self.api.pull(self.topic)[0], "nack", error={"message": "no", "permanent": True})
        wait_until(lambda: self.ids(state="dead_lettered") == [failed])
        self.broker.ctl("tasks", "retry", failed)
        # A wait that has lasted no time has no span.
        time.sleep(0.005)
        first, retry = (self.broker.ctl_json("tasks", "get", task)["tasks"][0] for task in (failed, *self.ids()))
        self.assertGreaterEqual(retry["spans"][0]["started"], first["spans"][-1]["ended"])

    def test_a_tree_has_the_attempts_parks_and_waits_of_its_tasks(self) -> None:
        self.create_topic()
        root = self.api.publish(self.topic)
        self.settle(self.api.pull(self.topic)[0], "nack", error={"message": "busy"})
        self.settle(self.api.pull(self.topic)[0], "park", reason="go on?")
        self.api.call(f"{self.path}:resume", task=root)
        self.settle(self.api.pull(self.topic)[0], "ack", result={"text": "ok"})
        below = attributes(root_msg_id=root, parent_msg_id=root)
        self.api.publish(self.topic, headers=below)
        self.api.pull(self.topic)
        self.api.publish(self.topic, headers={"Danube-Delay-Ms": "3600000", **below})
        # A delay that has lasted no time has no span.
        time.sleep(0.005)
        self.api.call(f"{self.path}:cancel", root=root)

        tasks = self.broker.ctl_json("tasks", "tree", root)["tasks"]
        kinds = [[span["kind"] for span in task["spans"] if span["kind"] != "waiting"] for task in tasks]
        self.assertEqual(kinds, [["failed", "running", "parked", "running"], ["running"], ["delayed"]])
        first = tasks[0]
        self.assertEqual([span["ended"] for span in first["spans"][:-1]], [span["started"] for span in first["spans"][1:]])
        parked = sum(span["ended"] - span["started"] for span in first["spans"] if span["kind"] == "parked")
        self.assertEqual(first["waited_ms"] + first["ran_ms"] + parked, first["since"] - first["spans"][0]["started"])
        listed = self.listed(state="done")["tasks"][0]
        self.assertEqual((listed["waited_ms"], listed["ran_ms"]), (first["waited_ms"], first["ran_ms"]))
        self.assertRegex(self.broker.ctl("tasks", "tree", root), r"WAITED +RAN .*\n.*Z +[\d.]+ m?s +[\d.]+ m?s ")
