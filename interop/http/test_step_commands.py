"""`danube ctl tasks get`, `signal` and `output` for tasks with steps."""

import json
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from brokers import DANUBE, TIMEOUT_S, Broker, wait_until
from harness import Api, BrokerCase
from parents import Parent, echo, fail
from test_steps import MIB, apply, chunks, read, spawn, step, take, wait

SIGNALS = 'waiting for signal "approval" or "veto"'


class Commands(BrokerCase):
    def start(self) -> Any:
        self.api.publish(self.topic)
        return take(self.api, self.topic)

    def get(self, task: str, *flags: str) -> Any:
        return self.broker.ctl_json("tasks", "get", task, *flags)["tasks"][0]

    def test_a_timeline_has_short_values_and_says_what_is_awaited(self) -> None:
        lease = self.start()
        entries = [
            step(lease, 0, "plan\x1b[2J", "é" * 500, ran_ms=1_200),
            step(lease, 1, "embargo", '{"ms": 60000}', tag="sleep"),
            step(lease, 2, "review", '{"timed_out": true}', tag="wait"),
            step(lease, 3, "charge", '{"type": "Declined", "message": "no funds"}', is_failure=True),
        ]
        apply(self.api, record=entries, park=[wait(lease, 4, reason=SIGNALS, timeout_ms=600_000)])
        text = self.broker.ctl("tasks", "get", lease["id"])
        self.assertRegex(text, r"step +plan\\u\{1b\}\[2J +1.2 s +é{100}… \(1000 bytes\)")
        self.assertRegex(text, r"sleep +embargo +1 min +until 2.*\n.*wait +review +- +timed out\n.*failed: Declined: no funds")
        self.assertIn(f"danube ctl tasks signal {lease['id']} NAME VALUE", text)
        task = self.get(lease["id"], "--steps", "1")
        self.assertEqual((task["awaits"], task["signals"]), ("signal", ["approval", "veto"]))
        self.assertEqual((task["steps"]["omitted"], [entry["name"] for entry in task["steps"]["entries"]]), (3, ["charge"]))

    def test_a_fan_out_is_one_row_with_its_notable_children(self) -> None:
        children = f"{self.topic}-children"
        parent = Parent(self.api, self.topic)
        for index, name in enumerate(["ask", "ask/2", "ask/3"]):
            messages = [{"text": "q"}] * (1_000 if index < 2 else 3)
            apply(self.api, record=[spawn(parent.message, index, children, *messages) | {"name": name}])
        parent.park(2_003)
        done, failed, running = self.api.pull_all(children, 3)
        echo(self.api, [done])
        fail(self.api, failed)
        wait_until(lambda: (len(parent.entries("outcome")), len(parent.entries("spawned"))) == (2, 3))
        task = self.get(parent.id)
        (row,) = task["steps"]["entries"]
        self.assertEqual((task["awaits"], row["name"], row["children"]["count"]), ("children", "ask", 2_003))
        self.assertEqual(row["children"]["states"], {"dead_lettered": 1, "done": 1, "pending": 2_001})
        listed = [(child["task"], child["state"], child["detail"]) for child in row["children"]["listed"]]
        self.assertEqual(listed[0], (failed["id"], "dead_lettered", "NoPaper: the tray is empty"))
        self.assertEqual(listed[1], (running["id"], "running", None))
        self.assertIn("… and 1998 more", self.broker.ctl("tasks", "get", parent.id))

    def test_of_a_large_log_only_the_start_and_the_end_are_read(self) -> None:
        lease = self.start()
        for index in range(18):
            apply(self.api, record=[step(lease, index, text="x" * (MIB - 1_000))])
        steps = self.get(lease["id"])["steps"]
        self.assertIn("of its 18 entries were not read", steps["gap"])
        self.assertEqual((steps["entries"][0]["name"], steps["entries"][-1]["name"]), ("s0", "s17"))
        steps = self.get(lease["id"], "--steps", "100")["steps"]
        self.assertEqual((len(steps["entries"]), steps["gap"]), (18, None))

    def test_only_a_wait_for_a_signal_needs_attention(self) -> None:
        sleeper, parent, asker = self.start(), self.start(), self.start()
        parks = [wait(sleeper, 0, timeout_ms=600_000), wait(parent, 0, outcomes=1)]
        apply(self.api, park=[*parks, wait(asker, 0, reason=SIGNALS, timeout_ms=600_000)])
        self.assertEqual([self.get(lease["id"])["awaits"] for lease in (sleeper, parent, asker)], ["time", "children", "signal"])

        def reasons() -> list[str]:
            items = self.broker.ctl_json("overview")["attention"]
            return [item["why"] for item in items if item["topic"] == self.topic and item["code"] == "awaiting_answer"]

        wait_until(lambda: reasons() == ["1 parked task is waiting for a signal"])

    def test_a_signal_is_json_and_a_refusal_is_false(self) -> None:
        task = self.api.publish(self.topic)
        for value in ("No", '"no"', "later"):
            with self.assertRaisesRegex(AssertionError, "double quotes"):
                self.broker.ctl("tasks", "signal", task, "approval", value)
        for words in (["no", "--id", "click-1"], ["-5"], []):
            self.broker.ctl("tasks", "signal", task, "approval", *words)
        entries = read(self.api, task)["entries"]
        sent = [(entry["value"]["text"], entry["value"]["content_type"], entry["id"]) for entry in entries]
        self.assertEqual(sent, [("false", "application/json", "click-1"), ("-5", "application/json", ""), ("", "", "")])

    def test_followed_output_marks_a_replaced_part(self) -> None:
        lease = self.start()
        apply(self.api, emit=[chunks(lease, 0, "dra", "ft\x1b[2J\r", begin=True)])
        printed = Path(self.enterContext(tempfile.TemporaryDirectory()), "printed")
        command = [DANUBE, "ctl", "tasks", "output", lease["id"], "--follow"]
        with printed.open("w") as file:
            follower = self.enterContext(subprocess.Popen(command, env=self.broker.client_environment(), stdout=file))
        self.addCleanup(follower.kill)
        wait_until(lambda: "draft" in printed.read_text())
        before = self.broker.ctl_json("tasks", "output", lease["id"])
        apply(self.api, nack=[{"receipt": lease["receipt"]}])
        lease = take(self.api, self.topic)
        emits = [chunks(lease, 0, "finé", begin=True), chunks(lease, 1, {"n": 1}, part="usage", begin=True)]
        apply(self.api, emit=emits, ack=[lease["receipt"]])
        self.assertEqual(follower.wait(TIMEOUT_S), 0)
        final = ["finé", "--- usage ---", '{"n":1}']
        replaced = ["draft\\u{1b}[2J\\r", "--- main begins again, and replaces its text above ---"]
        self.assertEqual(printed.read_text().replace('": ', '":').splitlines(), replaced + final)
        self.assertEqual(self.broker.ctl("tasks", "output", lease["id"]).replace('": ', '":').splitlines(), final)
        since = self.broker.ctl_json("tasks", "output", lease["id"], "--after", before["last_event"])
        self.assertEqual((before["has_ended"], since["state"]), (False, "done"))
        self.assertEqual(since["parts"][0], {"name": "main", "begins": True, "text": "finé"})
        tail = self.broker.ctl_json("tasks", "output", lease["id"], "--tail", "3")
        self.assertEqual(([part["text"] for part in tail["parts"]], tail["is_truncated"]), (["1}\n"], True))

    def test_values_need_read_payload(self) -> None:
        broker = self.enterContext(Broker(secured=True))
        api = self.enterContext(Api(broker, broker.admin_token()))
        api.publish(self.topic)
        lease = take(api, self.topic)
        apply(api, record=[step(lease, 0, text="secret")], emit=[chunks(lease, 0, "a")])

        def ctl(token: str, *words: str) -> subprocess.CompletedProcess[str]:
            file = broker.home / "token"
            file.write_text(token)
            command = [DANUBE, "ctl", "tasks", *words, "--ca", str(broker.ca), "--token-file", str(file), "-o", "json"]
            return subprocess.run(command, env=broker.client_environment(), capture_output=True, text=True, timeout=TIMEOUT_S)

        refused = ctl(broker.grant("submitter", "Produce,Lookup"), "get", lease["id"])
        self.assertEqual((refused.returncode, refused.stdout), (1, ""), refused.stderr)
        reader = broker.grant("inspector", "ReadPayload")
        (task,) = json.loads(ctl(reader, "get", lease["id"]).stdout)["tasks"]
        self.assertEqual(task["steps"]["entries"][0]["value"]["payload"], "secret")
        self.assertIn("Produce", ctl(reader, "signal", lease["id"], "approval", "yes").stderr)
