"""How long step logs are kept, where they go with their queue, and what a retry inherits."""

import tempfile
import unittest
from contextlib import closing, suppress
from typing import Any

from brokers import Broker, wait_until
from harness import Api, BrokerCase, ok
from parents import Parent, echo, expire_history, fail, hold_up, orphan, release

FILE_BYTES = 1 << 20
PERMANENT = {"message": "no", "permanent": True}


def step(message: Any, index: int, name: str, text: str = "1", **fields: Any) -> dict[str, Any]:
    return {"receipt": message["receipt"], "index": index, "name": name, "value": {"text": text}, **fields}


def settle(api: Api, **lists: Any) -> None:
    response = api.settle(**lists)
    assert not response["stale"] and "refused" not in response, response


def steps(api: Api, task: str) -> list[Any]:
    return ok(api.get(f"/tasks{task}:steps"))["entries"]


def names(api: Api, task: str) -> list[str]:
    return [entry["name"] for entry in steps(api, task)]


def signal(api: Api, task: str, name: str) -> None:
    ok(api.post(f"/tasks{task}:signal", json={"name": name}))


def start_sleeper(api: Api, topic: str) -> str:
    """Starts a task that records the step `plan`, and then waits for a signal."""
    task = api.publish(topic)
    [message] = api.pull(topic)
    settle(api, record=[step(message, 0, "plan")], park=[{"receipt": message["receipt"], "seen": 1}])
    return task


def wake(api: Api, topic: str, task: str, name: str) -> Any:
    """Signals a sleeper, and returns its delivery."""
    signal(api, task, name)
    [message] = api.pull(topic)
    assert message["id"] == task, message
    return message


class Retention(BrokerCase):
    environment = {"DANUBE_STORAGE__JOURNAL_FILE_BYTES": str(FILE_BYTES)}

    def fail_after(self, task: str, *recorded: str, state: str = "dead_lettered") -> None:
        """Records steps, of which `charge` is a failure, and fails the task for good."""
        [message] = self.api.pull(self.topic)
        self.assertEqual(message["id"], task)
        first = sum(entry["kind"] in ("step", "spawn") for entry in steps(self.api, task))
        record = [step(message, index, name, is_failure=name == "charge") for index, name in enumerate(recorded, first)]
        settle(self.api, record=record, nack=[{"receipt": message["receipt"], "error": PERMANENT}])
        wait_until(lambda: self.api.task(task)["state"] == state)

    def block_failures(self) -> None:
        self.broker.ctl("topics", "set-failure-policy", self.topic, "--subscription", "workers", "--poison-policy", "block")

    def copies_on_disk(self, text: str) -> int:
        count = 0
        for file in self.broker.data.rglob("*.log"):
            with suppress(FileNotFoundError):
                count += file.read_bytes().count(text.encode())
        return count

    def retry(self, task: str, *flags: str) -> str:
        retried = self.broker.ctl_json("tasks", "retry", task, *flags)
        self.assertNotIn("has_expired_steps", retried)
        return retried["new_task"]

    def test_a_retry_keeps_the_steps_before_the_first_failure_and_all_signals(self) -> None:
        self.create_topic()
        task = self.api.publish(self.topic)
        signal(self.api, task, "early")
        self.fail_after(task, "plan", "charge", "refund")
        self.broker.restart()

        second = self.retry(task)
        self.assertEqual(names(self.api, second), ["early", "plan"])
        self.assertEqual(names(self.api, task), ["early", "plan", "charge", "refund"])
        self.fail_after(second, "pack")

        self.broker.ctl("topics", "replay-dlq", self.topic)
        [third] = self.api.pull(self.topic)
        self.assertEqual(third["steps"], 3)
        self.assertNotIn("x-original-steps", third["attributes"])
        self.assertEqual(names(self.api, third["id"]), ["early", "plan", "pack"])

        fresh = self.retry(task, "--again", "--from-start")
        [message] = self.api.pull(self.topic)
        self.assertEqual((message["id"], message.get("steps"), names(self.api, fresh)), (fresh, None, []))

    def test_retried_children_reach_their_retried_parent_in_any_order_after_their_history_has_expired(self) -> None:
        self.create_topic()
        children = f"{self.topic}-children"
        self.broker.ctl("topics", "create", children, "--intent", "task_queue")
        parent = Parent(self.api, self.topic)
        parent.spawn(children, "long before", "before", "after", "good")
        *dead, good = self.api.pull_all(children, 4)
        for child in dead:
            fail(self.api, child)
        echo(self.api, [good])
        parent.outcomes(4)
        fail(self.api, parent.message)
        for task in [parent.id, *(child["id"] for child in dead)]:
            wait_until(lambda task=task: self.api.task(task)["state"] == "dead_lettered")
        long_before, before, after = (child["id"] for child in dead)

        finished = self.retry(long_before)
        later = self.api.publish(children)
        for message in self.api.pull_all(children, 2):
            echo(self.api, [message])
        self.broker.ctl("topics", "configure", children, "--queue", "keep_finished=1s")
        wait_until(lambda: self.api.task(later).get("is_expired") and self.api.task(finished).get("result"))
        self.broker.restart()

        self.retry(before)
        parent.id = self.retry(parent.id)
        parent.receive()
        parent.park(4)
        wait_until(lambda: "retry it too" in self.api.task(parent.id)["detail"])
        self.assertEqual(parent.results(2), ["long before", "good"])
        self.retry(after)
        # A stalled broker must not let the next results expire.
        self.broker.ctl("topics", "configure", children, "--queue", "keep_finished=1h")
        echo(self.api, self.api.pull_all(children, 2))
        self.assertEqual(parent.results(4), ["long before", "before", "after", "good"])
        self.assertEqual(self.api.publish(children), f"{children}@8")

    def test_children_that_end_after_their_parent_has_died_reach_its_retry_after_their_history_has_expired(self) -> None:
        self.create_topic()
        children = f"{self.topic}-children"
        early = f"{self.topic}-early"
        unserved = f"{self.topic}-unserved"
        for topic in (early, children, unserved):
            self.broker.ctl("topics", "create", topic, "--intent", "task_queue")
        parent = Parent(self.api, self.topic)
        parent.spawn(early, "joined", "fails early")
        parent.spawn(children, "late", "fails late", "retried")
        parent.spawn(unserved, "silent", "first result")
        joined, fails_early = self.api.pull_all(early, 2)
        late, fails_late, retried = running = self.api.pull_all(children, 3)
        echo(self.api, [joined])
        fail(self.api, fails_early)
        parent.outcomes(2)
        orphan(parent)
        expire_history(self.api, early, fails_early["id"])
        self.assertTrue(self.api.task(joined["id"])["is_expired"])
        self.broker.restart()

        echo(self.api, [late])
        fail(self.api, fails_late)
        fail(self.api, retried)
        wait_until(lambda: self.api.task(retried["id"])["state"] == "dead_lettered")
        again = self.retry(retried["id"])
        echo(self.api, self.api.pull_all(children, 1))
        expire_history(self.api, children, *(child["id"] for child in running), again)
        silent, first = self.api.pull_all(unserved, 2)
        # Until a queue has had a result, a plain ack leaves no event.
        settle(self.api, ack=[silent["receipt"]])
        echo(self.api, [first])
        expire_history(self.api, unserved, silent["id"], first["id"])
        self.broker.restart()

        # This shortens the wait for retries of the dead children.
        self.broker.ctl("topics", "configure", self.topic, "--queue", "keep_finished=1s")
        parent.id = self.retry(parent.id)
        failure = "dead_lettered NoPaper"
        self.assertEqual(parent.results(7), ["joined", failure, "late", failure, "retried", "", "first result"])

    def test_a_retry_has_steps_only_in_the_subscription_and_the_queue_of_its_failure(self) -> None:
        self.create_topic()
        other = f"{self.topic}-other"
        start_sleeper(self.api, other)
        task = self.api.publish(self.topic)
        self.fail_after(task, "secret")
        self.broker.ctl("topics", "replay-dlq", self.topic, "--to", other)
        [moved] = self.api.pull(other)
        self.assertEqual((moved.get("steps"), names(self.api, moved["id"])), (None, []))

        self.api.call(f"{self.path}:pull", subscription="audit", wait_ms=0)
        retry = self.retry(task, "--again", "--only-failed-subscription=false")
        seen: dict[str, Any] = {}
        while retry not in seen:
            pulled = self.api.call(f"{self.path}:pull", subscription="audit", wait_ms=60_000)["messages"]
            self.assertTrue(pulled)
            seen |= {message["id"]: message.get("steps") for message in pulled}
        self.assertIsNone(seen[retry])

    def test_a_blocked_retry_does_not_inherit_again_after_it_has_started_afresh(self) -> None:
        self.create_topic()
        task = self.api.publish(self.topic)
        self.fail_after(task, "plan")
        self.block_failures()
        retry = self.retry(task)
        self.fail_after(retry, "pack", state="blocked")
        self.assertEqual(names(self.api, self.retry(retry, "--from-start")), [])
        self.assertNotIn("steps", self.api.pull(self.topic)[0])

    def test_a_blocked_task_forgets_its_failure_when_it_is_retried(self) -> None:
        self.create_topic()
        self.api.pull(self.topic, wait_ms=0)
        self.block_failures()
        task = self.api.publish(self.topic)
        self.fail_after(task, "plan", "charge", "refund", state="blocked")
        self.assertEqual(names(self.api, self.retry(task)), ["plan"])
        self.fail_after(task, "charge", state="blocked")
        self.assertEqual(names(self.api, self.retry(task, "--from-start")), [])
        self.fail_after(task, "plan", state="blocked")

    def test_a_sleeper_and_a_pending_spawn_keep_their_entries_while_later_logs_are_deleted(self) -> None:
        self.create_topic()
        cleanups = f"{self.topic}-cleanups"
        deferring = Parent(self.api, self.topic)

        def defer(text: str) -> None:
            spawn = {"topic": cleanups, "messages": [{"text": text}], "on": ["cancelled"]}
            settle(self.api, record=[{"receipt": deferring.message["receipt"], "index": 0, "name": text, "spawn": spawn}])

        defer("in no log")
        self.broker.ctl("topics", "seek", self.topic, "--subscription", "workers", "--to", "earliest", "--yes")
        deferring.receive()
        defer("in its log")
        deferring.park(0)
        sleeper = start_sleeper(self.api, self.topic)
        failed = self.api.publish(self.topic)
        self.fail_after(failed, "plan")
        target = f"{self.topic}-children"
        hold_up(self.api, target)
        acked = Parent(self.api, self.topic)
        settle(self.api, record=[acked.entry(target, text) for text in "ab"], ack=[acked.message["receipt"]])
        marker = "deleted with its task;"
        self.api.publish(self.topic)
        [message] = self.api.pull(self.topic)
        for index in range(6):
            # Two steps fit in a file. The first and the last file also have what is still needed.
            text = (marker if index in (2, 3) else "").ljust(FILE_BYTES * 2 // 5)
            settle(self.api, record=[step(message, index, "bulk", text)])
        settle(self.api, ack=[message["receipt"]])
        before = steps(self.api, sleeper)
        self.assertGreater(self.copies_on_disk(marker), 0)
        self.broker.ctl("topics", "configure", self.topic, "--queue", "keep_finished=1s")
        self.broker.wait_until(lambda: self.copies_on_disk(marker) == 0)
        self.broker.restart()
        self.assertEqual(steps(self.api, sleeper), before)
        self.assertEqual(wake(self.api, self.topic, sleeper, "go")["steps"], 2)
        release(self.api, target)
        self.assertEqual([child["text"] for child in self.api.pull_all(target, 2)], ["a", "b"])
        self.api.call(f"/tasks{deferring.id}:cancel")
        self.assertCountEqual([task["text"] for task in self.api.pull_all(cleanups, 2)], ["in no log", "in its log"])

        # A dead task keeps only its own log, for as long as its dead letter.
        self.assertEqual(names(self.api, self.retry(failed)), ["plan"])
        # An unacknowledged dead letter outlasts the retention time.
        self.api.pull_all(f"{self.topic}-dlq", 1)
        self.broker.ctl("topics", "configure", f"{self.topic}-dlq", "--retention-time", "1s")
        wait_until(lambda: "its steps have expired" in self.broker.ctl("tasks", "retry", failed, "--again"))
        afresh = self.broker.ctl_json("tasks", "retry", failed, "--again")["new_task"]
        self.assertEqual(names(self.api, afresh), [])


class Relocation(unittest.TestCase):
    def test_a_waiting_and_a_dead_task_keep_their_logs_through_a_move_a_drain_and_a_restore(self) -> None:
        topic = "/default/agents"
        backups = f"file://{self.enterContext(tempfile.TemporaryDirectory())}"
        with Broker.cluster() as [broker, *_], Api(broker) as api:

            def owner() -> str:
                [row] = [row for row in broker.ctl_json("topics", "list") if row["topic"] == topic]
                return row["broker_id"]

            def leave(*command: str) -> None:
                former = owner()
                broker.ctl(*command)
                wait_until(lambda: owner() != former and not broker.ctl_json("brokers", "moves")["moves"])

            def continue_as(index: int, name: str) -> None:
                message = wake(api, topic, task, f"after {name}")
                settle(api, record=[step(message, index, name)], park=[{"receipt": message["receipt"], "seen": 2 * index + 1}])

            broker.ctl("topics", "create", topic, "--intent", "task_queue")
            dead = api.publish(topic)
            [message] = api.pull(topic)
            settle(api, record=[step(message, 0, "paid")], nack=[{"receipt": message["receipt"], "error": PERMANENT}])
            wait_until(lambda: api.task(dead)["state"] == "dead_lettered")
            task = start_sleeper(api, topic)
            leave("topics", "unload", topic)
            continue_as(1, "move")
            leave("brokers", "unload", "--broker-id", owner())
            continue_as(2, "drain")
            before = steps(api, task)
            self.assertEqual([entry["name"] for entry in before], ["plan", "after move", "move", "after drain", "drain"])
            broker.ctl("cluster", "backup", "--to", backups)

        with closing(Broker()) as restored, Api(restored.start("--restore-from", backups)) as api:
            self.assertEqual(steps(api, task), before)
            continue_as(3, "restore")
            self.assertEqual(names(api, task)[4:], ["drain", "after restore", "restore"])
            self.assertEqual(names(api, restored.ctl_json("tasks", "retry", dead)["new_task"]), ["paid"])
