"""Deferred tasks are published once at their parent's end, and a workflow's children stay with their run."""

import tempfile
import unittest
from pathlib import Path
from typing import Any

from brokers import wait_until
from harness import BrokerCase
from parents import Parent, echo, fail, hold_up, orphan, release, settle

ANY = ("done", "failed", "cancelled")
DEDUP_KEY = "x-danube-dedup-key"
KEY = "x-original-idempotency-key"


class WorkflowCase(BrokerCase):
    def setUp(self) -> None:
        super().setUp()
        self.target = f"{self.topic}-target"

    def entry(self, parent: Parent, *children: Any) -> dict[str, Any]:
        return {**parent.entry(self.target, *children), "tag": "spawn", "is_workflow": True}

    def refusal(self, entry: dict[str, Any]) -> str:
        [refused] = self.api.settle(record=[entry])["refused"]
        self.assertEqual(refused["type"], "Invalid")
        return refused["message"]

    def submit_retry(self, parent: Parent, *flags: str) -> Any:
        retried = self.broker.ctl_json("tasks", "retry", parent.id, *flags)
        parent.id = retried["new_task"]
        return retried["steps"]

    def retry(self, parent: Parent, *flags: str) -> None:
        self.submit_retry(parent, *flags)
        parent.recorded = len(parent.entries("step") + parent.entries("spawn"))
        parent.receive()


class Deferred(WorkflowCase):
    def deferring(self, parent: Parent, name: str, *on: str) -> dict[str, Any]:
        entry = self.entry(parent, name)
        return {**entry, "name": name, "tag": "defer", "spawn": {**entry["spawn"], "on": on}}

    def parent(self, headers: dict[str, str] | None = None) -> Parent:
        """Starts a task that defers one task on each end, with that end as its text."""
        parent = Parent(self.api, self.topic, headers)
        settle(self.api, record=[self.deferring(parent, end, end) for end in (*ANY, "expired", "purged")])
        return parent

    def expect(self, parent: Parent, state: str, *texts: str) -> list[Any]:
        tasks = self.api.pull_all(self.target, len(texts))
        self.assertCountEqual([task["text"] for task in tasks], texts)
        for task in tasks:
            self.assertEqual(task["attributes"]["x-danube-deferred-by"], parent.id)
            self.assertEqual(task["attributes"]["x-danube-parent-end"], state)
        echo(self.api, tasks)
        return tasks

    def assert_no_more(self) -> None:
        # A deletion succeeds once nothing is left to publish, but may wait only 1 s for that.
        self.broker.ctl_until_done("topics", "delete", self.topic, "--yes")
        self.assertEqual(self.api.depth(self.target)["ready"], 0)

    def seek(self, to: str) -> None:
        self.broker.ctl("topics", "seek", self.topic, "--subscription", "workers", "--to", to, "--yes")

    def test_each_end_publishes_its_own(self) -> None:
        parent = self.parent()
        self.assertEqual(parent.entries("step")[1]["on"], ["failed"])
        echo(self.api, [parent.message])
        [task] = self.expect(parent, "done", "done")
        self.assertRegex(self.broker.ctl("tasks", "get", task["id"]), f"deferred by.*{parent.id}")

        parent = self.parent()
        fail(self.api, parent.message)
        self.expect(parent, "dead_lettered", "failed")

        parent = self.parent()
        parent.park(0)
        self.api.call(f"/tasks{parent.id}:cancel")
        self.expect(parent, "cancelled", "cancelled")

        parent = self.parent()
        self.seek("latest")
        self.expect(parent, "discarded", "cancelled")

        parent = self.parent()
        with self.assertRaisesRegex(AssertionError, "deferred tasks of 1 unfinished task"):
            self.broker.ctl("topics", "delete", self.topic, "--yes")
        self.broker.ctl("topics", "purge", self.topic, "--yes")
        self.expect(parent, "discarded", "cancelled", "purged")

        job = {f"Danube-Attr-{DEDUP_KEY}": "job", "Danube-Attr-x-danube-dedup-keep": "latest"}
        parent = self.parent(job)
        # After the seek both tasks wait, and are read together.
        latest = self.api.publish(self.topic, headers=job)
        self.seek(f"offset:{parent.id.partition('@')[2]}")
        self.assertEqual(self.api.pull(self.topic)[0]["id"], latest)
        self.expect(parent, "duplicate", "cancelled")
        self.assert_no_more()

    def test_a_parent_ends_in_an_unloaded_queue(self) -> None:
        self.create_topic()
        self.broker.ctl("topics", "configure", self.topic, "--queue", "keep_finished=1s")
        root = self.api.publish(f"{self.topic}-roots")
        member = self.parent({"Danube-Attr-x-danube-root-msg-id": root})
        member.park(0)
        old = self.parent()
        old.park(0)
        self.broker.ctl("topics", "unload", self.topic)
        self.api.call(f"/tasks{root}:cancel")
        self.expect(member, "cancelled", "cancelled")
        self.broker.ctl("topics", "configure", self.topic, "--queue", "expire_after=workers=3s")
        self.broker.ctl("topics", "unload", self.topic)
        self.expect(old, "discarded", "failed", "expired")
        self.assert_no_more()

    def test_it_outlasts_a_seek_crashes_and_a_busy_target(self) -> None:
        parent = self.parent()
        settle(self.api, record=[self.deferring(parent, "only before", *ANY)])
        self.seek("earliest")
        self.broker.restart()
        parent.receive()
        parent.recorded = 0
        self.broker.ctl("topics", "delete", self.target, "--yes")
        hold_up(self.api, self.target)
        settle(self.api, record=[self.deferring(parent, "done", "done")], ack=[parent.message["receipt"]])
        wait_until(lambda: "cannot be published yet" in self.api.task(parent.id)["detail"])
        self.assertIn("on done: pending", self.broker.ctl("tasks", "get", parent.id))
        warning = f"`{parent.id}`: its children cannot be published yet"
        wait_until(lambda: warning in self.broker.ctl("overview"))
        wait_until(lambda: warning in self.broker.ctl("topics", "why", self.topic))
        self.broker.restart()
        release(self.api, self.target)
        self.expect(parent, "done", "done", "only before")
        self.assert_no_more()

    def test_a_deleted_or_stricter_target_gets_it(self) -> None:
        first = self.parent()
        second = self.parent()
        self.broker.ctl("topics", "delete", self.target, "--yes")
        echo(self.api, [first.message])
        wait_until(lambda: self.target in self.broker.ctl("topics", "list", "--namespace", "default"))
        self.expect(first, "done", "done")
        self.broker.register_schema("number", {"type": "integer"})
        options = ["--subject", "number", "--validation-policy", "enforce", "--enable-payload-validation"]
        self.broker.ctl("topics", "configure-schema", self.target, *options)
        echo(self.api, [second.message])
        self.expect(second, "done", "done")

    def test_a_retry_renews_its_key_and_a_restore_does_not(self) -> None:
        parent = self.parent()
        charge = {"receipt": parent.message["receipt"], "index": 5, "name": "charge", "tag": "step", "is_workflow": True}
        settle(self.api, record=[charge])
        orphan(parent)
        [first] = self.expect(parent, "dead_lettered", "failed")
        self.retry(parent, "--from-step", "charge")
        parent.park(0)
        location = Path(self.enterContext(tempfile.TemporaryDirectory())).as_uri()
        self.broker.ctl("cluster", "backup", "--to", location)

        def fail_again() -> str:
            self.api.call(f"/tasks{parent.id}:signal", name="go")
            parent.receive()
            orphan(parent)
            return self.expect(parent, "dead_lettered", "failed")[0]["idempotency_key"]

        second = fail_again()
        self.assertNotEqual(second, first["idempotency_key"])
        self.parent()
        restored = self.broker.ctl_json("topics", "restore", self.topic, "--from", location, "--replace", "--yes")
        self.assertIn("replaced tasks with deferred tasks: 1", str(restored))
        self.assertEqual(fail_again(), second)
        self.assert_no_more()

    def compensated(self, headers: dict[str, str] | None = None) -> Parent:
        parent = Parent(self.api, self.topic, headers)
        settle(self.api, record=[self.deferring(parent, "refund", *ANY)])
        orphan(parent)
        self.expect(parent, "dead_lettered", "refund")
        return parent

    def test_it_runs_again_only_for_a_retry_that_was_delivered(self) -> None:
        job = {f"Danube-Attr-{DEDUP_KEY}": "job"}
        duplicate, cancelled, delivered = self.compensated(job), self.compensated(), self.compensated()
        echo(self.api, [Parent(self.api, self.topic, job).message])
        self.retry(delivered, "--from-step", "handler")
        delivered.park(0)
        self.broker.restart()
        self.submit_retry(duplicate, "--from-step", "handler")
        self.submit_retry(cancelled, "--from-step", "handler")
        self.broker.restart()
        for parent, shown in ((cancelled, "not needed"), (delivered, "started")):
            self.api.call(f"/tasks{parent.id}:cancel")
            wait_until(lambda parent=parent: self.api.task(parent.id)["state"] == "cancelled")
            self.assertIn(f"cancelled: {shown}", self.broker.ctl("tasks", "get", parent.id))
        wait_until(lambda: not self.api.pull(self.topic, wait_ms=100) and self.api.task(duplicate.id)["state"] == "duplicate")
        self.expect(delivered, "cancelled", "refund")
        self.assert_no_more()

    def test_one_that_has_not_run_outlasts_retries_that_cut_its_entry(self) -> None:
        parent = Parent(self.api, self.topic)
        settle(self.api, record=[self.deferring(parent, name, "cancelled") for name in ("once", "twice")])
        orphan(parent)
        self.retry(parent, "--from-start")
        settle(self.api, record=[self.deferring(parent, "twice", "cancelled")])
        orphan(parent)
        self.submit_retry(parent)
        self.api.call(f"/tasks{parent.id}:cancel")
        self.expect(parent, "cancelled", "once", "twice")
        self.assert_no_more()

    def test_other_data_under_one_name_has_another_key(self) -> None:
        parent = Parent(self.api, self.topic)
        settle(self.api, record=[self.deferring(parent, "vm-1", "done") | {"name": "destroy"}])
        self.seek("earliest")
        parent.receive()
        parent.recorded = 0
        settle(self.api, record=[self.deferring(parent, "vm-2", "done") | {"name": "destroy"}], ack=[parent.message["receipt"]])
        self.assertEqual(len({task["idempotency_key"] for task in self.expect(parent, "done", "vm-1", "vm-2")}), 2)

    def test_each_copy_of_a_retry_and_each_of_their_retries_has_its_own_key(self) -> None:
        parent = self.compensated()
        dead = parent.id
        keys = set()
        for _ in range(3):
            parent.id = dead
            for flags in (["--again"], []):
                self.retry(parent, "--from-step", "handler", *flags)
                orphan(parent)
                keys.add(self.expect(parent, "dead_lettered", "refund")[0]["idempotency_key"])
        self.assertEqual(len(keys), 6)

    def test_a_restored_copy_can_be_dropped_without_effects(self) -> None:
        self.parent().park(0)
        location = Path(self.enterContext(tempfile.TemporaryDirectory())).as_uri()
        self.broker.ctl("cluster", "backup", "--to", location)
        for verbs in (["delete"], ["purge", "delete"]):
            copy = f"{self.topic}-{verbs[0]}"
            self.broker.ctl("topics", "restore", self.topic, "--from", location, "--as", copy)
            for verb in verbs:
                self.broker.ctl("topics", verb, copy, "--yes")
            self.assertNotIn(copy, self.broker.ctl("topics", "list", "--namespace", "default"))
        self.assertEqual(self.api.depth(self.target)["ready"], 0)

    def test_an_expiry_is_refused_and_a_retry_warns_of_a_dedup_key(self) -> None:
        parent = Parent(self.api, self.topic)
        entry = self.deferring(parent, "refund", "failed")
        [task] = entry["spawn"]["messages"]
        task["attributes"] = {"x-danube-expires-at-ms": "4000000000000"}
        self.assertIn("could expire", self.refusal(entry))
        task["attributes"] = {DEDUP_KEY: "order"}
        settle(self.api, record=[entry])
        orphan(parent)
        self.assertRegex(self.submit_retry(parent, "--from-step", "handler")["warnings"][0], "dedup key.*`refund`")

    def test_a_wrong_end_is_refused(self) -> None:
        parent = Parent(self.api, self.topic)
        self.assertIn("`on` has `faild`", self.refusal(self.deferring(parent, "refund", "faild")))
        self.assert_error(self.api.post("/settle", json={"record": [self.deferring(parent, "refund")]}), 400, "is empty")
        self.assertFalse(self.api.has_topic(self.target))


class ChildrenOfWorkflows(WorkflowCase):
    def test_they_keep_their_tenant_and_their_keys(self) -> None:
        self.broker.ctl("topics", "create", self.target, "--intent", "task_queue", "--partitions", "2")
        parent = Parent(self.api, self.topic, {"Danube-Key": "acme", "Danube-Attr-x-danube-priority": "urgent"})

        def run() -> dict[str, str]:
            settle(self.api, record=[self.entry(parent, "a", {"text": "b", "attributes": {KEY: "chosen"}})])
            children = self.api.pull_all(self.target, 2)
            self.assertEqual(len({child["id"].partition("@")[0] for child in children}), 2)
            for child in children:
                task = self.api.task(child["id"])
                self.assertEqual((task["key"], task["priority"]), ("acme", "urgent"))
            orphan(parent)
            return {child["text"]: child["idempotency_key"] for child in children}

        first = run()
        self.retry(parent, "--from-start")
        self.assertEqual(run(), first)
        self.retry(parent, "--from-start", "--new-key", "ask")
        self.assertEqual(len({*first.values(), *run().values(), "chosen"}), 5)

    def test_a_plain_workers_child_inherits_nothing(self) -> None:
        parent = Parent(self.api, self.topic, {"Danube-Key": "acme"})
        parent.spawn(self.target, {"text": "a", "attributes": {KEY: "chosen"}})
        [child] = self.api.pull_all(self.target, 1)
        self.assertNotEqual(child["idempotency_key"], "chosen")
        self.assertFalse(self.api.task(child["id"]).get("key"))

    def test_both_keys_need_a_scope_on_a_partitioned_queue(self) -> None:
        self.broker.ctl("topics", "create", self.target, "--intent", "task_queue", "--partitions", "2")
        entry = self.entry(Parent(self.api, self.topic), {"text": "p", "key": "eu", "attributes": {DEDUP_KEY: "job"}})
        for each in (entry, {**entry, "tag": "defer", "spawn": {**entry["spawn"], "on": ANY}}):
            self.assertIn("dedup_scope=routing_key", self.refusal(each))

    def test_one_dedup_key_for_several_is_refused(self) -> None:
        children = [{"text": text, "attributes": {DEDUP_KEY: "job"}} for text in "pq"]
        self.assertIn("same dedup key", self.refusal(self.entry(Parent(self.api, self.topic), *children)))

    def share_child(self) -> tuple[list[Parent], Any]:
        parents = [Parent(self.api, self.topic) for _ in range(3)]
        for parent in parents:
            settle(self.api, record=[self.entry(parent, {"text": "job", "attributes": {DEDUP_KEY: "job"}})])
            parent.park(1)
        [last] = parents[-1].children()
        [original] = self.api.pull_all(self.target, 1)
        wait_until(lambda: self.api.task(last)["state"] == "duplicate")
        return parents, original

    def test_a_shared_child_outlasts_the_cancellation_of_one_parent(self) -> None:
        (cancelled, *others), _ = self.share_child()
        self.api.call(f"/tasks{cancelled.id}:cancel")
        wait_until(lambda: len(self.broker.messages(self.target)) == 5)
        self.broker.restart()
        echo(self.api, self.api.pull_all(self.target, 1))
        self.assertEqual([parent.results(1) for parent in others], [["job"]] * 2)
        self.assertEqual(self.api.publish(self.target), f"{self.target}@5")

    def test_the_cancellation_of_a_shared_child_reaches_all_parents(self) -> None:
        parents, original = self.share_child()
        self.api.call(f"/tasks{original['id']}:cancel")
        self.assertEqual([parent.results(1) for parent in parents], [["cancelled Cancelled"]] * 3)


if __name__ == "__main__":
    unittest.main()
