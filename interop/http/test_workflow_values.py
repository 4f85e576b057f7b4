"""The large values and the lasting output of workflows."""

import base64
from contextlib import suppress

from brokers import wait_until
from harness import assert_becomes, ok
from test_output import BEGIN, DONE, GAP, OutputCase, fail, more
from test_steps import KIB, MIB, apply, chunks, read, refusal, step, wait

MESSAGE_LEN = 4_128_768


class Values(OutputCase):
    environment = {"DANUBE_STORAGE__JOURNAL_FILE_BYTES": str(MIB)}

    def is_on_disk(self, text: str) -> bool:
        for file in self.broker.data.rglob("*.log"):
            with suppress(FileNotFoundError):
                if text.encode() in file.read_bytes():
                    return True
        return False

    def keep_output(self, duration: str) -> None:
        self.broker.ctl("topics", "configure", self.topic, "--queue", f"keep_output={duration}")

    def test_the_largest_value_has_a_page_of_its_own_and_reaches_a_retry(self) -> None:
        self.create_topic()
        lease = self.start()
        text = "x" * MESSAGE_LEN
        self.assertEqual(refusal(self.api, record=[step(lease, 0, text=text + "x", is_workflow=True)])[0], "StepTooLarge")
        for index, value in enumerate(["before", text, "after"]):
            apply(self.api, record=[step(lease, index, text=value, is_workflow=True)])
        self.assertEqual([entry["name"] for entry in read(self.api, lease["id"])["entries"]], ["s0"])
        fail(self.api, lease)
        wait_until(lambda: self.api.task(lease["id"])["state"] == "dead_lettered")
        retry = self.broker.ctl_json("tasks", "retry", lease["id"])["new_task"]
        (exported,) = self.broker.ctl_json("tasks", "export", retry)["tasks"]
        self.assertTrue([entry["value"]["text"] for entry in exported["entries"]] == ["before", text, "after"])

    def test_a_preview_says_how_to_get_the_whole_value(self) -> None:
        lease = self.start()
        task = lease["id"]
        apply(self.api, record=[step(lease, 0, text="é" * 300)])
        ok(self.api.post(f"/tasks{task}:signal", json={"name": "go", "value": {"base64": base64.b64encode(b"a\xff").decode()}}))
        shown = self.broker.ctl("tasks", "get", task)
        self.assertIn("(600 bytes) [cut: entry 1]", shown)
        self.assertIn(f"danube ctl tasks step {task} ENTRY", shown)
        self.assertEqual(self.broker.ctl("tasks", "step", task, "1").strip(), "é" * 300)
        for position, offset, payload, next_offset in [(1, 0, "é", 2), (1, 598, "é", None), (2, 0, "YQ==", 1)]:
            part = self.broker.ctl_json("tasks", "step", task, str(position), "--offset", str(offset), "--bytes", "1")
            self.assertEqual((part["value"]["payload"], part["next_offset"]), (payload, next_offset))

    def test_a_sleeper_keeps_its_output_and_its_ids_while_later_output_is_deleted(self) -> None:
        lease = self.start()
        task = lease["id"]
        for index, text in enumerate("ab"):
            apply(self.api, emit=[chunks(lease, index, text, begin=index == 0, is_workflow=True)])
        apply(self.api, park=[wait(lease, 0)])
        expected = [BEGIN, more("a"), more("b")]
        early = self.follow(task)
        self.assertEqual([next(early) for _ in expected], expected)
        early.response.close()
        plain = self.start()
        marker = "expires while its task runs;"
        for index in range(13):
            # The first and the last file also have what is still needed.
            apply(self.api, emit=[chunks(plain, index, (marker if index == 6 else "").ljust(250 * KIB))])
        self.assertTrue(self.is_on_disk(marker))

        self.keep_output("1s")
        self.broker.restart()
        wait_until(lambda: not self.is_on_disk(marker))
        self.assertEqual(next(self.follow(plain["id"])), GAP)
        late = self.follow(task)
        self.assertEqual(([next(late) for _ in expected], late.ids), (expected, early.ids))

        self.keep_output("1h")
        ok(self.api.post(f"/tasks{task}:signal", json={"name": "go"}))
        (lease,) = self.api.pull(self.topic, lease_ms=600_000)
        # A copy that is under way makes the broker answer `Busy`.
        wait_until(lambda: "refused" not in self.api.settle(emit=[chunks(lease, 0, "c")], ack=[lease["receipt"]]))
        expected += [more("c"), DONE]
        self.assertEqual(list(late), expected[3:])
        for index, after in enumerate(early.ids):
            self.assertEqual(list(self.follow(task, after=after)), expected[index + 1 :])
        self.keep_output("1s")
        assert_becomes(lambda: list(self.follow(task)), [GAP, DONE])


class SmallShare(OutputCase):
    environment = {"DANUBE_LIMITS__PUBLISH_BYTES": str(2 * MIB)}

    def test_a_value_beyond_the_whole_share_is_refused_for_good(self) -> None:
        lease = self.start()
        kind, message = refusal(self.api, record=[step(lease, 0), step(lease, 1, text="x" * 3 * MIB, is_workflow=True)])
        self.assertEqual(kind, "StepTooLarge")
        self.assertIn("limits.publish_bytes", message)


class TinyShare(OutputCase):
    environment = {"DANUBE_LIMITS__PUBLISH_BYTES": str(256 * KIB)}

    def test_a_plain_step_beyond_the_whole_share_is_refused_for_good(self) -> None:
        kind, message = refusal(self.api, record=[step(self.start(), 0, text="x" * 512 * KIB)])
        self.assertEqual(kind, "StepTooLarge")
        self.assertIn("limits.publish_bytes", message)
