"""An operator's retry of a workflow on each path, and how its failure reads."""

import json
from typing import Any

import requests
from brokers import TIMEOUT_S, wait_until
from harness import BrokerCase, ok
from parents import fail, settle

TRACEBACK = '  File "/lib/danube_tasks/_run.py", line 1\n' * 9 + '  File "/app/shop.py", line 7, in ship\nDown: 503'
ARN = "arn:aws:sqs:us-east-1:000000000000:"
ERROR = {"type": "Down", "message": "503", "traceback": TRACEBACK}


def entry(tag: str, name: str, value: Any = 1, **fields: Any) -> dict[str, Any]:
    return {"tag": tag, "name": name, "value": {"text": json.dumps(value)}, **fields}


def failure(name: str, tag: str = "step", **value: Any) -> dict[str, Any]:
    return entry(tag, name, ERROR | value, is_failure=True)


def end(name: str, is_continued: bool = False) -> dict[str, Any]:
    return entry("failed", name, {"tag": "step", "is_continued": is_continued})


PLAIN = [entry("step", "pay"), failure("ship"), end("ship")]
REFUNDED = [entry("step", "pay"), failure("ship"), entry("step", "refund"), end("ship", is_continued=True)]


class WorkflowRetries(BrokerCase):
    def log(self, task: str) -> list[Any]:
        return ok(self.api.get(f"/tasks{task}:steps"))["entries"]

    def calls(self, task: str) -> list[str]:
        return [f"{entry['tag']} {entry['name']}" for entry in self.log(task) if entry["kind"] in ("step", "spawn")]

    def record(self, lease: Any, *entries: Any) -> None:
        common = {"receipt": lease["receipt"], "is_workflow": True}
        numbered = enumerate(entries, len(self.calls(lease["id"])))
        settle(self.api, record=[common | entry | {"index": index} for index, entry in numbered])

    def finish(self, lease: Any, *entries: Any) -> str:
        self.record(lease, *entries)
        settle(self.api, nack=[{"receipt": lease["receipt"], "error": ERROR | {"permanent": True, "step": "ship"}}])
        wait_until(lambda: self.api.task(lease["id"])["state"] == self.failed_state)
        return lease["id"]

    def setUp(self) -> None:
        super().setUp()
        self.create_topic()
        self.subscription = "workers"
        self.failed_state = "dead_lettered"

    def take(self) -> Any:
        [lease] = self.api.call(f"/topics{self.topic}:pull", subscription=self.subscription, wait_ms=60_000)["messages"]
        return lease

    def failed(self, *entries: Any) -> str:
        self.api.publish(self.topic)
        return self.finish(self.take(), *entries)

    def retry(self, task: str, *flags: str) -> Any:
        return self.broker.ctl_json("tasks", "retry", task, *flags)

    def assert_refused(self, why: str, *command: str) -> None:
        with self.assertRaisesRegex(AssertionError, why):
            self.broker.ctl(*command)

    def test_a_tolerated_failure_is_not_the_cause_and_does_not_run_again(self) -> None:
        children = f"{self.topic}-children"
        task = self.api.publish(self.topic)
        lease = self.take()
        self.record(lease, {"tag": "spawn", "name": "ask", "spawn": {"topic": children, "messages": [{"text": "q"}]}})
        fail(self.api, self.api.pull_all(children, 1)[0])
        wait_until(lambda: self.log(task)[-1]["kind"] == "outcome")
        tries = [entry("try", "ship", ERROR | {"try": 1, "ms": 0}), failure("ship", tries=2)]
        self.finish(lease, failure("ask", "join"), entry("step", "mail"), *tries, end("ship"))

        text = self.broker.ctl("tasks", "get", task)
        self.assertRegex(text, r"failed step +ship\n(.*\n)+.*… 9 library frames\n.*shop.py")
        self.assertRegex(text, r"join +ask .* tolerated, failed: Down: 503\n")
        self.assertRegex(text, r"ship .* try 1 failed: Down: 503\n.*ship .* try 2 failed and ended the task: Down: 503\nhistory")
        self.assertIn("in step ship", self.broker.ctl("tasks", "list", "--topic", self.topic, "--state", "failed"))

        retried = self.retry(task)
        self.assertEqual((retried["steps"]["repeated"], retried["steps"]["kept_failures"]), (["ship"], ["join:ask"]))
        self.assertEqual(self.log(retried["new_task"])[:5], self.log(task)[:5])
        self.assertEqual(self.calls(retried["new_task"])[3:], ["void ", "again ship"])

    def check_a_refund_needs_options(self) -> None:
        task = self.failed(*REFUNDED)
        self.assert_refused("recorded `refund` after `ship` had failed.*--from-step", "tasks", "retry", task)
        self.assert_refused("no recorded step `pey`", "tasks", "retry", task, "--from-start", "--new-key", "pey")
        retried = self.retry(task, "--from-step", "pay", "--new-key", "pay")
        self.assertEqual(retried["steps"]["repeated"], ["pay", "ship", "refund"])
        self.assertRegex(retried["steps"]["warnings"][0], "keeps its key.*`ship`, `refund`")
        self.assertEqual(self.calls(retried["new_task"]), ["again pay", "again ship", "key pay"])
        key = self.log(retried["new_task"])[-1]

        [kept] = self.log(self.retry(self.finish(self.take(), *PLAIN), "--from-start")["new_task"])
        self.assertEqual(kept["value"], key["value"])
        self.assertEqual(self.retry(self.finish(self.take(), *PLAIN))["steps"]["repeated"], ["ship"])
        [renewed] = self.log(self.retry(self.finish(self.take(), *PLAIN[1:]), "--from-start", "--new-key", "pay")["new_task"])
        self.assertNotEqual(renewed["value"], key["value"])

    def test_a_dead_task_needs_options_after_a_refund(self) -> None:
        self.check_a_refund_needs_options()

    def test_a_blocked_task_needs_options_after_a_refund(self) -> None:
        self.api.pull(self.topic, wait_ms=0)
        self.broker.ctl("topics", "set-failure-policy", self.topic, "--subscription", "workers", "--poison-policy", "block")
        self.failed_state = "blocked"
        self.check_a_refund_needs_options()

    def test_a_deferred_task_that_has_run_needs_options_and_is_deferred_again(self) -> None:
        undo = f"{self.topic}-undo"
        deferred = {"tag": "defer", "name": "undo", "spawn": {"topic": undo, "messages": [{"text": "q"}], "on": ["failed"]}}
        task = self.failed(deferred, *PLAIN)
        self.assertIn(f"to {undo} on failed: started", self.broker.ctl("tasks", "get", task))
        self.assert_refused("started the deferred `undo`", "tasks", "retry", task)
        self.assertEqual(self.retry(task, "--from-step", "pay")["steps"]["deferred_again"], ["undo"])
        self.finish(self.take(), *PLAIN)
        self.assertEqual(len({lease["idempotency_key"] for lease in self.api.pull_all(undo, 2)}), 2)

    def test_a_replay_reports_a_refused_dead_letter_until_it_is_retried(self) -> None:
        refused = self.failed(*REFUNDED)
        self.failed(*PLAIN)
        for _ in range(2):
            self.assert_refused("1 dead letters .* offset 0: it recorded `refund`", "topics", "replay-dlq", self.topic)
        self.assertEqual(self.calls(self.take()["id"]), ["step pay", "again ship"])
        [letter] = self.broker.ctl_json("topics", "replay-dlq", self.topic, "--from-start", "--dry-run")["letters"]
        self.assertEqual(letter["task"], refused)
        replay = self.broker.ctl_json("topics", "replay-dlq", self.topic, "--from-step", "ship")
        self.assertEqual((replay["replayed"], replay["repeated_steps"]), (1, {"ship": 1, "refund": 1}))

    def test_in_another_queue_a_workflow_starts_over_only_on_request(self) -> None:
        self.failed(*PLAIN)
        other = f"{self.topic}-other"
        self.broker.ctl("topics", "create", other, "--intent", "task_queue")
        replay = ["topics", "replay-dlq", self.topic, "--to", other]
        self.assert_refused("all steps would run again.*--from-start", *replay)
        self.assertEqual(self.broker.ctl_json(*replay, "--from-start")["replayed"], 1)
        self.topic = other
        self.assertEqual(self.retry(self.finish(self.take(), *PLAIN))["new_task"], f"{other}@1")

    def test_each_copy_gets_a_new_key_of_its_own(self) -> None:
        task = self.failed(*PLAIN)
        copies = [self.retry(task, "--from-start", "--new-key", "pay", "--again")["new_task"] for _ in range(3)]
        self.assertEqual(len({self.log(copy)[0]["value"]["text"] for copy in copies}), 3)

    def test_the_rest_of_a_repeated_replay_gets_new_keys_without_the_flag(self) -> None:
        for _ in range(2):
            self.failed(*PLAIN)
        replay = ["topics", "replay-dlq", self.topic, "--from-start", "--new-key", "pay"]
        self.broker.ctl(*replay)
        self.broker.ctl(*replay, "--again", "--limit", 1)
        self.broker.restart()
        self.assertEqual(self.broker.ctl_json(*replay)["replayed"], 1)
        copies = self.api.pull_all(self.topic, 4)
        self.assertEqual(len({self.log(copy["id"])[0]["value"]["text"] for copy in copies}), 4)

    def test_a_retry_names_the_spawns_whose_children_keep_their_keys(self) -> None:
        spawn = {"topic": f"{self.topic}-children", "messages": [{"text": "q"}]}
        task = self.failed(*({"tag": "spawn", "name": name, "spawn": spawn} for name in ("book", "book/2", "mail")), *PLAIN)

        def warned(*flags: str) -> list[str]:
            warnings = self.retry(task, "--again", *flags)["steps"]["warnings"]
            return [warning.split(": ")[-1] for warning in warnings if "a child has undone" in warning]

        self.assertEqual(warned(), [])
        self.assertEqual(warned("--from-start"), ["`book`, `mail`"])
        self.assertEqual(warned("--from-step", "mail"), ["`mail`"])
        self.assertEqual(warned("--from-step", "book", "--new-key", "book"), ["`mail`"])

    def test_a_retry_after_a_refund_warns_if_no_step_gets_a_new_key(self) -> None:
        [warning] = self.retry(self.failed(*REFUNDED), "--from-step", "pay")["steps"]["warnings"]
        self.assertRegex(warning, "keeps its key.*`pay`, `ship`, `refund`")

    def test_the_tags_of_a_plain_worker_are_free_text(self) -> None:
        tags = ["key", "void", "again", "failed", "race", "begin", "try", "patch"]
        entries = [*(entry(tag, tag) for tag in tags), failure("ship"), entry("patch", "late")]
        task = self.failed(*(each | {"is_workflow": False} for each in entries))
        self.assertEqual(self.log(self.retry(task)["new_task"]), self.log(task)[: len(tags)])
        timeline = self.broker.ctl("tasks", "get", task)
        for tag in tags:
            self.assertRegex(timeline, f"step +{tag} ")

    def test_a_repeated_wait_needs_a_new_signal(self) -> None:
        task = self.api.publish(self.topic)
        for signal_id in ("kept", "used", "used", "unused"):
            self.api.call(f"/tasks{task}:signal", name="ok", id=signal_id)
        first, second = (entry("wait", name, {"signal": "ok", "number": number}) for number, name in enumerate(("ok", "ok#2"), 1))
        self.finish(self.take(), first, entry("step", "quote"), second, *PLAIN)
        retried = self.retry(task, "--from-step", "quote")
        self.assertEqual(retried["steps"]["warnings"], ["needs its signal again: `ok`"])
        self.assertEqual([each["id"] for each in self.log(retried["new_task"]) if each["kind"] == "signal"], ["kept", "unused"])

    def test_a_workflow_whose_log_has_expired_is_refused(self) -> None:
        # The first queue keeps `expired` a dead-letter queue.
        self.use_sqs_queue("returns", "expired")
        self.use_sqs_queue("invoices", "expired")
        self.failed(*PLAIN)
        # The dead letter stays, and the log follows the retention of the new dead-letter topic.
        brief = f"{self.topic}-brief"
        self.broker.ctl("topics", "configure", self.topic, "--dead-letter-topic", brief, "--queue", "keep_finished=1s")
        self.broker.ctl("topics", "set-failure-policy", self.topic, "-s", "sqs", "--dead-letter-topic", brief)
        self.broker.ctl("topics", "configure", brief, "--retention-time", "1s")
        replay = ["topics", "replay-dlq", "/default/expired", "--dlq-topic", "/default/expired"]
        with self.assertRaisesRegex(AssertionError, "steps have expired"):
            wait_until(lambda: not self.broker.ctl(*replay, "--dry-run"), "the replay is refused")
        self.assert_refused("steps have expired", *replay)
        self.assert_move_fails("expired", moved=0)
        self.broker.ctl(*replay, "--from-start", "--new-key", "pay")
        self.assertEqual(self.calls(self.take()["id"]), ["key pay"])

    def sqs(self, action: str, **body: Any) -> Any:
        headers = {"X-Amz-Target": f"AmazonSQS.{action}", "Content-Type": "application/x-amz-json-1.0"}
        with requests.Session() as session:
            session.trust_env = False
            return ok(session.post(self.broker.http_url, headers=headers, json=body, timeout=TIMEOUT_S))

    def use_sqs_queue(self, name: str, dead_letters: str) -> str:
        """Creates both queues, and returns the URL of the second."""
        url = self.sqs("CreateQueue", QueueName=dead_letters)["QueueUrl"]
        redrive = {"deadLetterTargetArn": ARN + dead_letters, "maxReceiveCount": 1}
        self.sqs("CreateQueue", QueueName=name, Attributes={"RedrivePolicy": json.dumps(redrive)})
        self.topic = f"/default/{name}"
        self.subscription = "sqs"
        return url

    def assert_move_fails(self, dead_letters: str, moved: int) -> None:
        source = {"SourceArn": ARN + dead_letters}
        self.sqs("StartMessageMoveTask", **source, MaxNumberOfMessagesPerSecond=10)
        wait_until(lambda: self.sqs("ListMessageMoveTasks", **source)["Results"][0]["Status"] != "RUNNING")
        [move] = self.sqs("ListMessageMoveTasks", **source)["Results"]
        self.assertEqual((move["FailureReason"], move["ApproximateNumberOfMessagesMoved"]), ("RetryNeedsFromStep", moved))

    def test_an_sqs_move_leaves_a_refused_workflow_and_moves_the_others(self) -> None:
        url = self.use_sqs_queue("orders", "dead")
        self.failed(*REFUNDED)
        self.failed(*PLAIN)
        self.assert_move_fails("dead", moved=1)
        self.assertEqual(self.calls(self.take()["id"]), ["step pay", "again ship"])
        self.assertEqual(len(self.sqs("ReceiveMessage", QueueUrl=url, WaitTimeSeconds=20)["Messages"]), 1)
