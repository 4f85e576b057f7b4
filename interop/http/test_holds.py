"""Held tasks, accepted changes and the export of unfinished tasks, without a library."""

import unittest
from typing import Any

from brokers import Broker, wait_until
from harness import Api, PatientApi, assert_becomes, ok
from parents import fail
from test_steps import MIB, StepsCase, apply, read, step, take, wait

RENAMED = "would run `charge_card`, but has not reached its recorded `charge`"


def hold(api: Api, leases: list[Any], reason: str = RENAMED) -> None:
    records = [step(lease, 0, "charge", is_workflow=True, fingerprint="f0") for lease in leases]
    apply(api, record=records, park=[wait(lease, 1, reason=reason, is_hold=True) for lease in leases])


def pages(api: Api, topic: str) -> list[list[Any]]:
    found, after = [], ""
    while after or not found:
        page = ok(api.get(f"/topics{topic}:unfinished", params={"after": after, "subscription": "workers"}))
        found.append(page["tasks"])
        after = page["next"]
    return found


def exported(api: Api, topic: str) -> list[Any]:
    return [task for page in pages(api, topic) for task in page]


class Holding(StepsCase):
    def test_a_hold_shows_everywhere_and_outlasts_rechecks_and_a_restart(self) -> None:
        lease, _running = self.start(), self.start()
        hold(self.api, [lease])
        since = self.api.task(lease["id"])["held_since"]
        self.broker.restart()
        lease = take(self.api, self.topic)
        self.assertEqual((lease["attempt"], self.api.depth(self.topic)["held"]), (1, 1))
        hold(self.api, [lease])
        task = self.api.task(lease["id"])
        self.assertEqual([task[key] for key in ("state", "awaits", "detail", "held_since")], ["parked", "code", RENAMED, since])
        self.assertEqual(([event["kind"] for event in task["events"]], task["history"]), (["parked"], []))

        listed = self.broker.ctl_json("tasks", "list", "--topic", self.topic, "--state", "held")
        self.assertEqual(([task["id"] for task in listed["tasks"]], listed["total"]), ([lease["id"]], 1))
        self.assertIn(f"tasks accept {lease['id']}", self.broker.ctl("tasks", "get", lease["id"]))
        self.assertIn(
            "a renamed step repeats its effect", self.broker.ctl("tasks", "list", "--topic", self.topic, "--state=held")
        )
        self.assertEqual(listed["tasks"][0]["state"], "parked")
        self.assertRegex(self.broker.ctl("tasks", "get", lease["id"]), r"\nstate +held\n")
        self.assertRegex(self.broker.ctl("tasks", "list", "--topic", self.topic), rf"(?s){lease['id']} +held .*\b1 held")
        wait_until(lambda: f"1 held: {RENAMED}" in self.broker.ctl("overview"))
        series = f'danube_depth_held_messages{{topic="{self.topic}",subscription="workers"}}'
        assert_becomes(lambda: self.broker.metric(series), 1)

        apply(self.api, record=[step(take(self.api, self.topic), 1)])
        self.assertNotIn("held_since", self.api.task(lease["id"]))

    def test_the_rechecks_of_a_busy_key_delay_no_other(self) -> None:
        self.api.call(f"/topics{self.topic}:batch", messages=[{"text": "q", "key": key} for key in ["busy"] * 321 + ["quiet"]])
        _running, *busy, quiet = sorted(self.api.pull_all(self.topic, 322), key=lambda lease: lease["key"])
        self.broker.ctl("topics", "configure", self.topic, "--queue", "concurrency_per_key=1")
        hold(self.api, busy)
        hold(self.api, [quiet])
        self.assertEqual(take(self.api, self.topic)["id"], quiet["id"])

    def test_a_change_is_accepted_during_a_recheck(self) -> None:
        hold(self.api, [self.start()])
        lease = take(self.api, self.topic)
        accept = f"/tasks{lease['id']}:accept"
        self.assert_error(self.api.post(accept, json={"reason": "another"}), 409, "not held for that reason")
        self.assertEqual(self.api.call(accept), {"accepted": 1})
        hold(self.api, [lease])
        self.assert_error(self.api.post(accept, json={}), 409, "is not held")
        entry = read(self.api, take(self.api, self.topic)["id"])["entries"][1]
        self.assertEqual((entry["kind"], entry["tag"], entry["value"]["text"]), ("signal", "accept", RENAMED))

    def test_bad_requests_are_refused(self) -> None:
        lease = self.start()
        for fields in ({"reason": ""}, {"reason": "x" * 1_025}, {"timeout_ms": 5}, {"outcomes": 1}, {"seen": None}):
            self.assert_refused("Invalid", "a hold", park=[wait(lease, 0, reason="why", is_hold=True) | fields])
        self.assert_refused("Invalid", "fingerprint", record=[step(lease, 0, fingerprint="f" * 65)])
        self.assert_error(self.api.post(f"/topics{self.topic}:accept", json={}), 400, "`reason`")
        self.assert_error(self.api.get(f"/topics{self.topic}:unfinished?after=/a/b@0"), 400, "`after`")
        self.assert_error(self.api.get(f"/topics{self.topic}:unfinished?subscription=typo"), 404, "no subscription")
        self.assert_error(self.api.get("/topics/default/typo:unfinished"), 404, "not found")
        self.assert_error(self.api.get("/topics/typo/*:unfinished"), 404, "matches no queue")


class Exporting(StepsCase):
    def test_a_retry_is_exported_as_it_will_be_delivered(self) -> None:
        lease, _without_steps = self.start(), self.start()
        checkpoint = {"receipt": lease["receipt"], "checkpoint": "AQ=="}
        self.api.settle(extend=[checkpoint], record=[step(lease, 0, fingerprint="f0", is_inserted=True)])
        fail(self.api, lease)
        wait_until(lambda: self.api.task(lease["id"])["state"] == "dead_lettered")
        self.broker.ctl("tasks", "retry", lease["id"])
        (task,) = exported(self.api, self.topic)
        (entry,) = task.pop("entries")
        self.assertEqual((entry["fingerprint"], entry["is_inserted"]), ("f0", True))
        self.assertEqual((task.pop("state"), task.pop("len"), task["checkpoint"]), ("waiting", 1, "AQ=="))
        delivered = take(self.api, self.topic)
        self.assertEqual(task, {key: delivered[key] for key in task})

    def test_large_logs_are_cut(self) -> None:
        for lease in (self.start(), self.start()):
            for index in range(3):
                apply(self.api, record=[step(lease, index, text="x" * (MIB - 10_000))])
        sizes = [[(len(task["entries"]), task["len"]) for task in page] for page in pages(self.api, self.topic)]
        self.assertEqual(sizes, [[(2, 3)], [(2, 3)]])
        (whole,) = self.broker.ctl_json("tasks", "export", lease["id"])["tasks"]
        self.assertEqual((whole["text"], [entry["position"] for entry in whole["entries"]]), ("job", [1, 2, 3]))


class InCluster(unittest.TestCase):
    def test_all_partitions_are_exported_and_accepted_after_a_move(self) -> None:
        broker = self.enterContext(Broker.cluster())[0]
        api = self.enterContext(PatientApi(broker))
        topic = "/default/orders"
        broker.ctl_until_done("topics", "create", topic, "--intent", "task_queue", "--partitions", 3, "--if-not-exists")
        for number, count in enumerate([300, 5, 5]):
            api.call(f"/topics{topic}-part-{number}:batch", messages=[{"text": "order"}] * count)
        leases = api.pull_all(topic, 310)
        hold(api, leases[:2], "another")
        hold(api, leases[2:])
        broker.ctl_until_done("topics", "unload", f"{topic}-part-0")

        def reasons() -> list[Any]:
            listed = broker.ctl_json("tasks", "list", "--state", "held")
            return [(held["reason"], held["count"]) for held in listed["hold_reasons"]]

        assert_becomes(reasons, [(RENAMED, 308), ("another", 2)])
        for name in (topic, "/default/*"):
            self.assertCountEqual([task["id"] for task in exported(api, name)], [lease["id"] for lease in leases])
        self.assertIn("308 tasks", broker.ctl("tasks", "accept", "--topic", topic, "--reason", RENAMED, "--yes"))
        assert_becomes(reasons, [("another", 2)])
