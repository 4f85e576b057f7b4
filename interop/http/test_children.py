"""The broker publishes each child once, and gives its parent one outcome for it."""

import unittest
from typing import Any

from brokers import wait_until
from harness import BrokerCase, ok
from parents import Parent, echo, fail, hold_up, release, settle

PARENT = "x-danube-parent-msg-id"
ROOT = "x-danube-root-msg-id"
DEDUP_KEY = "x-danube-dedup-key"


class Children(BrokerCase):
    def setUp(self) -> None:
        super().setUp()
        self.target = f"{self.topic}-children"

    def test_a_parent_of_many_children_is_delivered_twice(self) -> None:
        self.broker.ctl("topics", "create", self.target, "--intent", "task_queue", "--partitions", "3")
        parent = Parent(self.api, self.topic, {f"Danube-Attr-{ROOT}": "tree"})
        texts = [str(number) for number in range(300)]
        parent.spawn(self.target, *texts)
        parent.park(len(texts))
        children = self.api.pull_all(self.target, len(texts))
        self.assertEqual({(child["attributes"][PARENT], child["attributes"][ROOT]) for child in children}, {(parent.id, "tree")})
        echo(self.api, children[1:])
        parent.outcomes(len(texts) - 1)
        self.assertEqual(self.api.task(parent.id)["state"], "parked")
        echo(self.api, children[:1])
        parent.receive()
        self.assertEqual(parent.results(len(texts)), texts)
        ids = {child["text"]: child["id"] for child in children}
        self.assertEqual(parent.children(), [ids[text] for text in texts])
        self.assertEqual([outcome["task"] for outcome in parent.outcomes(len(texts))], parent.children())
        self.assertEqual(len({child.partition("@")[0] for child in ids.values()}), 3)

    def test_every_way_to_end_is_an_outcome(self) -> None:
        job = {"attributes": {DEDUP_KEY: "job"}}
        purged, deleted = f"{self.topic}-purged", f"{self.topic}-deleted"
        parent = Parent(self.api, self.topic, {f"Danube-Attr-{DEDUP_KEY}": "parent"})
        parent.spawn(self.target, "fails", "cancelled", {"text": "original", **job}, {"text": "duplicate", **job})
        parent.spawn(f"{self.topic}-idle", {"text": "late", "attributes": {"x-danube-expires-at-ms": "1"}})
        parent.spawn(purged, "purged")
        parent.spawn(deleted, "deleted")
        parent.children()
        fails, cancelled, original = self.api.pull_all(self.target, 3)
        fail(self.api, fails)
        self.api.call(f"/topics{self.target}:cancel", root=cancelled["id"])
        echo(self.api, [original])
        self.broker.ctl("topics", "purge", purged, "--yes")
        self.broker.ctl("topics", "delete", deleted, "--yes")
        self.assertEqual(
            parent.results(7),
            [
                "dead_lettered NoPaper",
                "cancelled Cancelled",
                "original",
                "original",
                "discarded NotStartedInTime",
                "discarded Purged",
                "discarded QueueDeleted",
            ],
        )

    def test_a_child_whose_worker_dies_wakes_its_parent(self) -> None:
        parent = Parent(self.api, self.topic)
        parent.spawn(self.target, "killed")
        parent.park(1)
        parent.children()
        self.assertEqual(len(self.api.pull(self.target, lease_ms=100, retries=0)), 1)
        parent.receive()
        self.assertEqual([outcome["state"] for outcome in parent.outcomes(1)], ["dead_lettered"])

    def test_a_blocked_child_is_pending(self) -> None:
        self.api.pull(self.target, wait_ms=0)
        self.broker.ctl("topics", "set-failure-policy", self.target, "--subscription", "workers", "--poison-policy", "block")
        parent = Parent(self.api, self.topic)
        parent.spawn(self.target, "blocked", "sibling")
        blocked, sibling = self.api.pull_all(self.target, 2)
        fail(self.api, blocked)
        echo(self.api, [sibling])
        self.assertEqual(parent.results(1), ["sibling"])
        self.broker.ctl("tasks", "retry", blocked["id"])
        echo(self.api, self.api.pull_all(self.target, 1))
        self.assertEqual(parent.results(2), ["blocked", "sibling"])

    def test_a_retried_child_reaches_its_retried_parent(self) -> None:
        parent = Parent(self.api, self.topic)
        parent.spawn(self.target, "good", "bad")
        good, bad = self.api.pull_all(self.target, 2)
        echo(self.api, [good])
        fail(self.api, bad)
        self.assertEqual(parent.results(2), ["good", "dead_lettered NoPaper"])
        fail(self.api, parent.message)
        wait_until(lambda: self.api.task(parent.id)["state"] == "dead_lettered")
        self.broker.ctl("tasks", "retry", bad["id"])
        parent.id = self.broker.ctl_json("tasks", "retry", parent.id)["new_task"]
        echo(self.api, self.api.pull_all(self.target, 1))
        self.assertEqual(parent.results(2), ["good", "bad"])
        self.assertEqual(self.broker.payloads(self.target), [b"good", b"bad", b"bad"])

    def test_spawns_pass_a_rate_limit_that_they_exceed_together(self) -> None:
        self.broker.ctl("topics", "create", self.target, "--intent", "task_queue")
        self.broker.ctl("topics", "configure", self.target, "--limit", "max_publish_rate=100")
        parent = Parent(self.api, self.topic)
        settle(self.api, record=[parent.entry(self.target, *["child"] * count) for count in (120, 1)])
        self.assertEqual(parent.children(), [f"{self.target}@{offset}" for offset in range(121)])

    def test_an_unavailable_target_holds_up_only_its_own_spawns(self) -> None:
        other = f"{self.topic}-other"
        hold_up(self.api, self.target)
        acked, cancelled, waiting = (Parent(self.api, self.topic) for _ in range(3))
        settle(self.api, record=[acked.entry(self.target, "after the ack")], ack=[acked.message["receipt"]])
        cancelled.spawn(self.target, "never")
        waiting.spawn(self.target, "fits", "x" * 5_000)
        waiting.spawn(other, "elsewhere")
        waiting.park(3)
        echo(self.api, self.api.pull_all(other, 1))
        self.assertEqual(waiting.results(1), ["elsewhere"])
        wait_until(lambda: "joining; its children cannot be published yet" in self.api.task(waiting.id)["detail"])
        self.api.call(f"{self.path}:cancel", root=cancelled.id)

        # This limit is newer than the spawn, so only the publish can refuse the child.
        self.broker.ctl("topics", "configure", self.target, "--limit", "max_message_size=4096")
        release(self.api, self.target)
        children = self.api.pull_all(self.target, 2)
        self.assertEqual([child["text"] for child in children], ["after the ack", "fits"])
        echo(self.api, children)
        waiting.receive()
        self.assertEqual(waiting.results(3), ["fits", "refused Refused", "elsewhere"])

    def test_a_cancellation_reaches_children_in_any_namespace(self) -> None:
        self.broker.ctl("namespaces", "create", "abroad")
        parent = Parent(self.api, self.topic)
        parent.spawn(self.target, "near")
        parent.spawn("/abroad/jobs", "done", "far")
        near, _, far = parent.children()
        echo(self.api, self.api.pull_all("/abroad/jobs", 1))
        parent.outcomes(1)
        self.api.call(f"{self.path}:cancel", root=parent.id)
        self.assertEqual(self.api.task(near)["state"], "cancelled")
        wait_until(lambda: self.api.task(far)["state"] == "cancelled")

    def test_a_cancellation_reaches_another_namespace_after_a_crash(self) -> None:
        self.broker.ctl("namespaces", "create", "overseas")
        # The search covers only task queues, so this leaves the child to its parent's supervisor.
        self.broker.ctl("topics", "create", "/overseas/jobs", "--intent", "event_stream")
        parent = Parent(self.api, self.topic)
        parent.spawn("/overseas/jobs", "far")
        [far] = parent.children()
        self.api.call(f"{self.path}:cancel", root=parent.id, reason="its user left")
        self.broker.restart()
        wait_until(lambda: self.api.task(far)["state"] == "cancelled")
        self.assertEqual(self.api.task(far)["detail"], "its user left")

    def test_one_call_cancels_subtasks_in_another_namespace_and_theirs(self) -> None:
        far = "/elsewhere/jobs"
        self.broker.ctl("namespaces", "create", "elsewhere")
        self.broker.ctl("topics", "create", far, "--intent", "task_queue")
        self.create_topic()
        task, sibling = (self.api.publish(self.topic) for _ in range(2))
        lineage = {f"Danube-Attr-{ROOT}": "tree", "Danube-Attr-x-danube-ancestors": task}
        subtasks = [self.api.publish(far, headers=lineage)]
        for queue in far, self.topic, far:
            subtasks.append(self.api.publish(queue, headers={f"Danube-Attr-{PARENT}": subtasks[-1]}))
        cousin = self.api.publish(far, headers={f"Danube-Attr-{ROOT}": "tree", f"Danube-Attr-{PARENT}": sibling})
        self.assertEqual(self.api.call(f"/tasks{task}:cancel"), {"interrupted": 0})
        subtasks.append(self.api.publish(far, headers=lineage))
        self.assertEqual([self.api.task(subtask)["state"] for subtask in subtasks], ["cancelled"] * 5)
        self.assertEqual(self.api.task(cousin)["state"], "waiting")
        self.assertEqual(self.broker.ctl_json("tasks", "cancel", task, "--yes")["topics"], [self.topic, far])

    def test_a_parent_that_fails_before_its_children_are_published_joins_them_in_its_retry(self) -> None:
        hold_up(self.api, self.target)
        parent, other = (Parent(self.api, self.topic) for _ in range(2))
        parent.spawn(self.target, "first")
        fail(self.api, parent.message)
        settle(self.api, record=[other.entry(self.target, "later") for _ in range(70)])
        wait_until(lambda: "its children cannot be published yet" in self.api.task(parent.id)["detail"])
        with self.assertRaisesRegex(AssertionError, "it becomes a dead letter once its children are published"):
            self.broker.ctl("tasks", "retry", parent.id, "--from-start")
        release(self.api, self.target)
        children = self.api.pull_all(self.target, 71)
        wait_until(lambda: self.api.task(parent.id)["state"] == "dead_lettered")
        parent.id = self.broker.ctl_json("tasks", "retry", parent.id)["new_task"]
        echo(self.api, children[:1])
        self.assertEqual(parent.results(1), ["first"])

    def test_a_result_that_does_not_fit_into_the_log_stays_with_its_child(self) -> None:
        parent = Parent(self.api, self.topic)
        parent.spawn(self.target, "large", "small")
        parent.children()
        large, small = self.api.pull_all(self.target, 2)
        filler = {"receipt": parent.message["receipt"], "name": "bulk", "value": {"text": "x" * (1 << 20)}}
        for index in range(1, 64):
            settle(self.api, record=[{**filler, "index": index}])
        result = {"text": "y" * ((1 << 20) - 100)}
        settle(self.api, ack=[{"receipt": large["receipt"], "result": result}])
        echo(self.api, [small])

        def outcomes() -> list[Any]:
            entries = ok(self.api.get(f"/tasks{parent.id}:steps", params={"after": 65}))["entries"]
            return sorted(entries, key=lambda entry: entry["child"])

        wait_until(lambda: len(outcomes()) == 2)
        failed, kept = outcomes()
        message = f"the result of child `{large['id']}` would take its parent's step log beyond 64 MiB; read it from the child"
        self.assertEqual([failed["error"][name] for name in ("type", "message", "is_permanent")], ["StepLogFull", message, True])
        self.assertEqual((failed["is_failure"], kept["value"]["text"]), (True, "small"))
        self.assertEqual(self.api.task(large["id"])["result"]["text"], result["text"])

    def test_a_deletion_drops_no_child_of_an_acknowledged_task(self) -> None:
        hold_up(self.api, self.target)
        parent, given_up = (Parent(self.api, self.topic) for _ in range(2))
        for task, text in ((given_up, "dropped"), (parent, "promised")):
            settle(self.api, record=[task.entry(self.target, text)], ack=[task.message["receipt"]])
        why = f"the children of 2 tasks are still to be published or cancelled, beginning with `{given_up.id}`"
        for command in (["delete", self.topic], ["unsubscribe", self.topic, "--subscription", "workers"]):
            with self.assertRaisesRegex(AssertionError, why):
                self.broker.ctl("topics", *command, "--yes")

        def try_to_delete() -> str:
            try:
                return self.broker.ctl("topics", "delete", self.topic, "--yes")
            except AssertionError as refusal:
                return str(refusal)

        self.api.call(f"/tasks{given_up.id}:cancel")
        wait_until(lambda: f"1 task are still to be published or cancelled, beginning with `{parent.id}`" in try_to_delete())
        release(self.api, self.target)
        wait_until(lambda: try_to_delete().startswith("deleted"))
        self.assertEqual(self.broker.payloads(self.target)[-1:], [b"promised"])

    def test_a_killed_broker_continues_without_a_client_and_doubles_no_child(self) -> None:
        self.broker.ctl("topics", "create", self.target, "--intent", "task_queue", "--partitions", "2")
        parent = Parent(self.api, self.topic)
        texts = [str(number) for number in range(200)]
        settle(self.api, record=[parent.entry(self.target, *texts[at : at + 2]) for at in range(0, len(texts), 2)])
        self.broker.restart()
        self.broker.ctl("topics", "configure", self.target, "--partitions", "3")
        children = self.api.pull_all(self.target, len(texts))
        echo(self.api, children[:100])
        self.broker.restart()
        echo(self.api, children[100:])
        self.assertEqual(parent.results(len(texts)), texts)
        stored = [payload for part in range(3) for payload in self.broker.payloads(f"{self.target}-part-{part}")]
        self.assertEqual(len(stored), len(texts))


if __name__ == "__main__":
    unittest.main()
