"""Task listings in pages and by awaited signal, and the queues that a cancellation names."""

import json
import subprocess
import unittest
from collections.abc import Iterator
from typing import Any

from brokers import DANUBE, TIMEOUT_S, Broker, wait_until
from harness import Api, PatientApi, assert_becomes, ok
from test_steps import StepsCase, apply, wait
from test_task_search import attributes

DAY_MS = 86_400_000
APPROVAL = 'waiting for signal "approval"'


def pages(api: Api, **query: Any) -> Iterator[list[Any]]:
    cursor = "start"
    while cursor:
        page = ok(api.get("/tasks", params={**query, "cursor": cursor}))
        cursor = page.get("next_cursor")
        assert page["is_truncated"] == bool(cursor) and len(page["tasks"]) <= query.get("limit", 100), page
        yield page["tasks"]


def each(api: Api, **query: Any) -> Iterator[Any]:
    for page in pages(api, **query):
        yield from page


def ids(tasks: Any) -> list[str]:
    return [task["id"] for task in tasks]


def submit(api: Api, partition: str, count: int, **fields: Any) -> None:
    for first in range(0, count, 100):
        api.call(f"/topics{partition}:batch", messages=[{"text": "job", **fields}] * min(100, count - first))


def run_ctl(broker: Broker, *arguments: Any) -> subprocess.CompletedProcess[str]:
    command = [DANUBE, "ctl", *arguments]
    done = subprocess.run(command, env=broker.client_environment(), capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.returncode == 0, done.stderr
    return done


def patient_json(broker: Broker, *arguments: str) -> Any:
    return json.loads(broker.ctl_until_done(*arguments, "--output", "json"))


class Listing(StepsCase):
    def listed(self, **query: Any) -> Any:
        return ok(self.api.get("/tasks", params={"topic": self.topic, **query}))

    def paged(self, limit: int = 2, **query: Any) -> list[str]:
        return ids(each(self.api, topic=self.topic, limit=limit, **query))

    def park(self, **fields: Any) -> str:
        lease = self.start()
        apply(self.api, park=[{"receipt": lease["receipt"], **fields}])
        return lease["id"]

    def test_approvals_are_found_behind_sleepers(self) -> None:
        self.create_topic()
        for _ in range(11):
            submit(self.api, self.topic, 100)
            leases = self.api.pull_all(self.topic, 100)
            apply(self.api, park=[wait(lease, 0, reason='sleeping in "nap"', timeout_ms=DAY_MS) for lease in leases])
        approval = self.park(seen=0, reason=APPROVAL, timeout_ms=DAY_MS)
        either = self.park(seen=0, reason=r'waiting for signal "\u00e9" or "approval"')
        other = self.park(seen=0, reason='waiting for signal "approvals"')
        question = self.park(reason=APPROVAL)
        for query, expected in [
            ({"signal": "approval"}, [approval, either]),
            ({"signal": "é", "state": "parked"}, [either]),
            ({"signal": "nap"}, []),
            ({"signal": "approval", "key": "acme"}, []),
            ({"needs_answer": "true"}, [question]),
        ]:
            found = self.listed(**query)
            self.assertEqual((ids(found["tasks"]), found["is_truncated"], found["gaps"]), (expected, False, []))
            self.assertEqual(self.paged(limit=1, **query), expected)
        found = self.listed(needs_input="true")
        expected = [question, approval, either, other]
        self.assertEqual((ids(found["tasks"]), found["is_truncated"], found["gaps"]), (expected, False, []))
        self.assertEqual(self.paged(limit=1, needs_input="true"), [approval, either, other, question])
        self.assertEqual(ids(self.listed(state="parked", limit=1)["tasks"]), [question])
        self.assertEqual(self.api.task(either)["signals"], ["é", "approval"])
        self.assertTrue(self.listed(signal="approval", limit=1)["is_truncated"])
        self.assertTrue(self.listed(state="parked", limit=1000)["is_truncated"])
        self.assertEqual(self.paged(state="parked", limit=1000), [f"{self.topic}@{offset}" for offset in range(1104)])

    def test_a_delayed_task_is_found_behind_waiting_ones(self) -> None:
        self.create_topic()
        submit(self.api, self.topic, 1001)
        delayed = self.api.publish(self.topic, headers={"Danube-Delay-Ms": str(DAY_MS)})
        self.assertEqual(self.paged(state="delayed"), [delayed])
        found = self.listed(state="delayed")
        # Only their messages tell these states apart, and a busy broker may not read them all.
        self.assertIn((ids(found["tasks"]), found["is_truncated"]), [([delayed], False), ([], True)])

    def test_signals_that_a_worker_has_not_named_are_a_gap(self) -> None:
        task = self.park(seen=0, reason=f"{APPROVAL} or 40 more")
        self.assertTrue(self.listed(signal="approval")["tasks"][0]["has_unnamed_signals"])
        for cursor in ("", "start"):
            found = self.listed(signal="veto", cursor=cursor)
            self.assertEqual((found["tasks"], found["is_truncated"]), ([], True))
            self.assertIn(task, found["gaps"][0])
        self.assertIn("no such tasks so far", self.broker.ctl("tasks", "list", "--topic", self.topic, "--signal", "veto"))

    def test_each_state_is_listed_alike_with_and_without_a_cursor(self) -> None:
        self.create_topic()
        purged = [self.api.publish(self.topic) for _ in range(3)]
        self.broker.ctl("topics", "purge", self.topic, "--yes")
        self.assertEqual(self.paged(state="discarded"), purged[::-1])
        expected = {}
        for state, action, fields in [
            ("done", "ack", {"result": {"text": "ok"}}),
            ("failed", "nack", {"error": {"message": "no", "permanent": True}}),
            ("retrying", "nack", {"delay_ms": DAY_MS}),
            ("parked", "park", {"reason": "go on?"}),
        ]:
            expected[state] = []
            for lease in [self.start() for _ in range(3)]:
                apply(self.api, **{action: [{"receipt": lease["receipt"], **fields}]})
                expected[state].append(lease["id"])
        expected["running"] = ids(self.start() for _ in range(3))
        expected["delayed"] = [self.api.publish(self.topic, headers={"Danube-Delay-Ms": str(DAY_MS)}) for _ in range(3)]
        expected["waiting"] = [self.api.publish(self.topic) for _ in range(3)]
        cancelled = [self.api.publish(self.topic, headers=attributes(root_msg_id="run-7")) for _ in range(3)]
        self.api.call(f"{self.path}:cancel", root="run-7")
        assert_becomes(lambda: self.listed(state="dead_lettered")["total"], 3)
        for state, tasks in expected.items():
            with self.subTest(state):
                self.assertEqual(self.paged(state=state), tasks[::-1] if state in ("done", "failed") else tasks)
                self.assertCountEqual(ids(self.listed(state=state)["tasks"]), tasks)
                self.assertEqual([self.listed(state=state, limit=limit)["is_truncated"] for limit in (2, 3)], [True, False])
        self.assertEqual([self.paged(state="cancelled"), self.paged(root="run-7")], [cancelled[::-1]] * 2)
        self.assertCountEqual(self.paged(), ids(self.listed()["tasks"]))

    def test_finished_tasks_are_paged_after_their_messages_are_gone(self) -> None:
        self.create_topic()
        submit(self.api, self.topic, 3, key="acme")
        submit(self.api, self.topic, 297)
        apply(
            self.api,
            ack=[{"receipt": lease["receipt"], "result": {"text": "ok"}} for lease in self.api.pull_all(self.topic, 300)],
        )
        self.broker.ctl("topics", "purge", self.topic, "--yes")
        waiting = self.api.publish(self.topic, headers={"Danube-Key": "acme"})
        done = [f"{self.topic}@{offset}" for offset in reversed(range(300))]
        self.assertEqual(self.paged(state="done", limit=70), done)
        self.assertEqual(self.paged(key="acme"), [waiting, *done[-3:]])

    def test_tasks_that_change_their_state_are_listed_once_in_each_subscription(self) -> None:
        self.create_topic("--partitions", "2")
        partitions = [f"{self.topic}-part-{number}" for number in range(2)]
        for name in ("audit", "workers"):
            self.api.call(f"{self.path}:subscribe", subscription=name)
        for partition in partitions:
            submit(self.api, partition, 5)
        listing = each(self.api, topic=self.topic, limit=3)
        found = [next(listing)]
        leases = self.api.pull_all(self.topic, 10)
        apply(self.api, park=[wait(lease, 0) for lease in leases[::2]])
        found += listing
        expected = [
            (f"{partition}@{offset}", name) for partition in partitions for offset in range(5) for name in ("audit", "workers")
        ]
        self.assertEqual([(task["id"], task["subscription"]) for task in found], expected)

    def test_a_cursor_belongs_to_its_filters(self) -> None:
        self.create_topic()
        submit(self.api, self.topic, 2)
        cursor = self.listed(cursor="start", limit=1)["next_cursor"]
        for query, text in [
            ({"cursor": cursor, "state": "done"}, "same filters"),
            ({"cursor": "é"}, "must be `start`"),
            ({"cursor": "start", "task": f"{self.topic}@0"}, "excludes"),
            ({"signal": "go", "state": "done"}, "only parked tasks"),
            ({"needs_input": "1"}, "`true` or `false`"),
        ]:
            self.assert_error(self.api.get("/tasks", params={"topic": self.topic, **query}), 400, text)

    def test_commands_say_what_they_have_left_out(self) -> None:
        _first, second = (self.park(seen=0, reason=APPROVAL) for _ in range(2))
        command = ["tasks", "list", "--topic", self.topic, "--signal", "approval", "--limit", "1"]
        self.assertIn("--cursor start", run_ctl(self.broker, *command).stderr)
        cursor = run_ctl(self.broker, *command, "--cursor", "start").stderr.split()[-1]
        last = self.broker.ctl_json(*command, "--cursor", cursor)
        self.assertEqual((ids(last["tasks"]), last["next_cursor"], last["is_truncated"]), ([second], None, False))
        self.assertIn("more messages", run_ctl(self.broker, "topics", "peek", self.topic, "-n", "1").stderr)
        self.assertIn("earlier lines", run_ctl(self.broker, "brokers", "logs", "--limit", "1").stderr)


class Cancelling(unittest.TestCase):
    def test_a_consumer_cancels_a_task_and_a_reader_learns_the_queues_of_its_children(self) -> None:
        broker = self.enterContext(Broker(secured=True))
        api = self.enterContext(Api(broker, broker.admin_token()))
        worker = broker.home / "worker.token"
        worker.write_text(broker.grant("worker", "Produce,Consume"))
        for token, arguments, others in (
            (worker, ["/default/orders@0"], []),
            (worker, ["orders@1"], []),
            (worker, ["orders@2", "--topic", "orders"], []),
            (broker.admin_token_file, ["orders@3", "--topic", "orders"], ["/default/mail"]),
        ):
            parent = api.publish("/default/orders")
            child = api.publish("/default/mail", headers=attributes(parent_msg_id=parent))
            done = run_ctl(
                broker, "tasks", "cancel", *arguments, "--yes", "--output", "json", "--ca", broker.ca, "--token-file", token
            )
            self.assertEqual(json.loads(done.stdout)["topics"], [*others, "/default/orders"])
            self.assertEqual([api.task(task)["state"] for task in (parent, child)], ["cancelled"] * 2)


class InCluster(unittest.TestCase):
    def test_a_listing_continues_across_a_move_and_a_failover(self) -> None:
        brokers = self.enterContext(Broker.cluster())
        api = self.enterContext(PatientApi(brokers[0]))
        topic = "/default/orders"
        options = ["--intent", "task_queue", "--persistence", "replicated", "--partitions", 3, "--if-not-exists"]
        brokers[0].ctl_until_done("topics", "create", topic, *options)
        expected = [api.publish(f"{topic}-part-{number}") for number in range(3) for _ in range(7)]
        listing = each(api, topic=topic, limit=2)
        found = [next(listing)]
        brokers[0].ctl_until_done("topics", "unload", f"{topic}-part-0")
        wait_until(lambda: patient_json(brokers[0], "brokers", "moves")["total"] == 0)
        found += [next(listing) for _ in range(3)]
        owner = patient_json(brokers[0], "topics", "describe", f"{topic}-part-0")["broker_id"]
        [url] = [row["broker_addr"] for row in patient_json(brokers[0], "brokers", "list") if row["broker_id"] == owner]
        api.broker = next(broker for broker in brokers if broker.url != url)
        next(broker for broker in brokers if broker.url == url).kill()
        found += listing
        # A publish that was repeated during an election may have left a further task.
        self.assertEqual([task for task in ids(found) if task in expected], expected)
