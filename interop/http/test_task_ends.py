"""How tasks end where retries, duplicates, cancellations and deleted queues meet."""

from brokers import wait_until
from harness import BrokerCase, ok


class Ends(BrokerCase):
    def fail_for_good(self, task: str) -> None:
        [message] = self.api.pull(self.topic)
        self.assertEqual(message["id"], task)
        self.api.call("/settle", nack=[{"receipt": message["receipt"], "error": {"message": "no paper", "permanent": True}}])
        wait_until(lambda: self.api.task(task)["state"] == "dead_lettered")

    def test_a_retry_replaces_only_an_earlier_version_of_its_job(self) -> None:
        self.create_topic()
        job = {"Danube-Attr-x-danube-dedup-key": "doc", "Danube-Attr-x-danube-dedup-keep": "latest"}
        for version in (b"1", b"2"):
            self.fail_for_good(self.api.publish(self.topic, version, job))
        self.broker.ctl("topics", "replay-dlq", self.topic)
        self.fail_for_good(f"{self.topic}@3")

        self.broker.ctl("topics", "pause", self.topic)
        newest = self.api.publish(self.topic, b"3", job)
        retry = self.broker.ctl_json("tasks", "retry", f"{self.topic}@3")["new_task"]
        self.broker.ctl("topics", "resume", self.topic)
        self.assertEqual([message["text"] for message in self.api.pull(self.topic, max=2)], ["3"])
        self.assertEqual(self.api.task(retry, wait_ms=60_000)["duplicate_of"], newest)

    def test_a_descendant_stays_cancelled_when_the_queue_of_its_ancestor_is_deleted(self) -> None:
        parent = self.api.publish(f"{self.topic}-parents")
        self.api.call(f"{self.path}-parents:cancel", root=parent)
        child = self.api.publish(self.topic, headers={"Danube-Attr-x-danube-parent-msg-id": parent})
        unrelated = self.api.publish(self.topic)
        self.broker.ctl("topics", "delete", f"{self.topic}-parents", "--yes")
        self.assertEqual(self.api.task(child)["state"], "cancelled")
        self.assertEqual([message["id"] for message in self.api.pull(self.topic, max=2)], [unrelated])

    def test_the_task_of_a_deleted_queue_is_discarded(self) -> None:
        task = self.api.publish(self.topic)
        self.broker.ctl("topics", "delete", self.topic, "--yes")
        [exact] = self.api.call(f"{self.path}:results", offsets=[0], exact_states=True)["tasks"]
        [plain] = self.api.call(f"{self.path}:results", offsets=[0])["tasks"]
        [listed] = ok(self.api.get("/tasks", params={"task": task}))["tasks"]
        for row in (exact, plain, listed, self.api.task(task), self.api.task(task, wait_ms=60_000)):
            self.assertEqual((row["state"], row["is_expired"], row["error"]["type"]), ("discarded", True, "QueueDeleted"))
