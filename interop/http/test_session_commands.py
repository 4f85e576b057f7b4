"""`danube ctl tasks` with names and successors."""

from typing import Any

from parents import fail
from sessions import ODD_NAME, SessionCase
from test_steps import apply, chunks


class Commands(SessionCase):
    def tasks(self, verb: str, *arguments: str) -> Any:
        """Runs a command on the session's name, without its namespace."""
        return self.broker.ctl_json("tasks", verb, self.session.spelling.removeprefix("/default/"), *arguments)

    def submit(self, *flags: str) -> Any:
        return self.broker.ctl_json("tasks", "submit", self.topic, "-m", "7", "--task-name", ODD_NAME, *flags)

    def test_every_command_takes_a_name(self) -> None:
        started = self.tasks("signal", "message", "yes", "--start", '{"user": 7}')
        existing = self.submit()
        self.assertEqual((started["is_new"], existing["is_new"], existing["task"]), (True, False, started["task"]))
        self.tasks("signal", "message", "2")
        link = self.session.pull()
        self.assertEqual((link.lease["attributes"]["content-type"], link.signals()), ("application/json", ["true", "2"]))
        apply(self.api, emit=[chunks(link.lease, 0, "hello")])
        self.assertIn("hello", str(self.tasks("output")))
        for command in ["get"], ["step", "1"], ["export"], ["tree"], ["park"], ["resume"]:
            self.assertIn(link.id, str(self.tasks(*command)), command)
        self.assertIn(f"named `{ODD_NAME}`", self.broker.ctl("tasks", "list", "--topic", self.topic, "--task-name", ODD_NAME))
        fail(self.api, self.session.pull().lease)
        self.session.task(wait_ms=60_000)
        retry = self.tasks("retry")["new_task"]
        self.assertEqual(self.session.pull().id, retry)
        self.assertEqual(self.tasks("cancel", "--yes")["interrupted"], 1)
        self.assertTrue(self.submit("--restart")["is_new"])
        self.session.pull().finish("42")
        self.assertEqual(self.tasks("result")["result"]["payload"], "42")
        with self.assertRaisesRegex(AssertionError, "--start needs a name"):
            self.broker.ctl("tasks", "signal", link.id, "message", "--start", "7")
        with self.assertRaisesRegex(AssertionError, "unknown"):
            self.broker.ctl("tasks", "cancel", f"{self.topic}@name:unknown", "--topic", self.topic, "--yes")

    def test_a_timeline_shows_what_a_successor_takes_over(self) -> None:
        first = self.run_first("a", "b")
        first.defer("release", "/default/cleanup", "done")
        first.take(1, 2)
        first.record("message#2", "unwait")
        first.continue_with()
        second = self.session.pull()
        second.finish()
        text = self.broker.ctl("tasks", "get", self.session.spelling)
        for shown in [
            f"first task +{first.id}",
            'without taking these signals: 1 "message"',
            f"origin +{first.id} +- +-\n",
            "inherited, .*: started",
        ]:
            self.assertRegex(text, shown)
        text = self.broker.ctl("tasks", "get", first.id)
        for shown in [f"continued as +{second.id}", "on done: passed on", "gave its signal back", f"continue +- +as {second.id}"]:
            self.assertRegex(text, shown)
        self.assertEqual([task["id"] for task in self.tasks("tree")["tasks"]], [first.id, second.id])

    def test_a_cancellation_names_the_queues_of_the_children_of_earlier_links(self) -> None:
        children = f"{self.topic}-children"
        first = self.run_first()
        first.record("ask", "spawn", value=None, spawn={"topic": children, "messages": [{"text": ""}]})
        first.continue_with()
        self.api.pull_all(children, 1)
        self.assertEqual(self.tasks("cancel", "--yes")["topics"], [self.topic, children])

    def test_a_large_tree_and_its_cancellation_say_that_they_are_cut(self) -> None:
        root = self.run_first().id
        child = {"text": "", "attributes": {"x-danube-root-msg-id": root, "x-danube-parent-msg-id": root}}
        for _ in range(2):
            self.api.call(f"{self.path}:batch", messages=[child] * 600)
        self.assertTrue(self.tasks("tree")["is_truncated"])
        self.assertTrue(self.tasks("cancel", "--topic", self.topic, "--yes")["is_truncated"])
