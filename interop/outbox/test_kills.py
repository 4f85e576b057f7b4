"""One wave of the soak in `kills`, and its checks against made-up faults."""

import os
import tempfile
import unittest
from contextlib import ExitStack
from pathlib import Path

import support
from kills.checks import Order, Task, violations
from kills.soak import KILLS_PER_WAVE, Soak
from kills.victims import StagedStore


class Kills(unittest.TestCase):
    def test_each_committed_row_is_stored_once_and_no_other(self) -> None:
        seed = os.environ.get("DANUBE_TEST_SEED", "0")
        with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
            soak = Soak(stack, support.postgres(), support.pgbouncer(), Path(directory), seed, StagedStore)
            found = soak.play(KILLS_PER_WAVE)
            self.assertEqual(found[:20], [], (Path(directory) / "python.log").read_text()[-4000:])

    def test_the_checks_report_each_kind_of_fault(self) -> None:
        order = Order("a", "/default/jobs", "17", is_tracked=True)
        task = Task("a", "/default/jobs", "17", "/default/jobs@0")
        tracked = {"a": task.id}

        def kinds(orders: list[Order], tasks: list[Task], tracked: dict[str, str]) -> list[str]:
            return [violation.partition(":")[0] for violation in violations(orders, tasks, tracked)]

        self.assertEqual(kinds([order], [task], tracked), [])
        self.assertEqual(kinds([order], [], tracked), ["lost"])
        self.assertEqual(kinds([order], [task, task._replace(id="/default/jobs@1")], tracked), ["doubled"])
        self.assertEqual(kinds([], [task], {}), ["not committed"])
        self.assertEqual(kinds([order], [task._replace(token="18")], tracked), ["changed"])
        self.assertEqual(kinds([order], [task._replace(topic="/default/other")], tracked), ["changed"])
        self.assertEqual(kinds([order], [task], {"a": "/default/jobs@1"}), ["wrongly tracked"])
        self.assertEqual(kinds([order._replace(is_tracked=False)], [task], tracked), ["wrongly tracked"])
