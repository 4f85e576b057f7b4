"""The package speaks the contract as it is, and its examples run."""

import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from support import HOME, PATIENCE_S, protoc


class Contract(unittest.TestCase):
    def test_the_descriptors_are_those_of_the_broker(self):
        shipped = HOME / "src/danube_tasks/contract.binpb"
        made = shipped if os.environ.get("UPDATE_EXPECT") else Path(self.enterContext(tempfile.TemporaryDirectory())) / "made"
        protoc(f"--descriptor_set_out={made}", "danube/api.proto", "danube/queue.proto", "danube/schema.proto", "danube/stream.proto", "danube/task.proto")
        self.assertTrue(made.read_bytes() == shipped.read_bytes(), "run this once with UPDATE_EXPECT=1")


class Examples(unittest.TestCase):
    def lines(self, name):
        ran = subprocess.run([sys.executable, HOME / "examples" / name], capture_output=True, text=True, timeout=PATIENCE_S)
        self.assertEqual(ran.returncode, 0, ran.stderr)
        return ran.stdout.splitlines()

    def test_approval(self):
        between = ["a person is asked: refund 120 EUR for order 7?", "the worker is gone, and the broker crashes"]
        self.assertEqual(self.lines("approval.py"), ["assessing order 7", *between, "paid 120 EUR"])

    def test_order(self):
        shipped = ["order 1: charged 12 EUR", "order 1: receipt-1, parcel 77"]
        approved = ["the manager has mail", "the manager approves: Charge 900 EUR for a steamboat?"]
        failed = ["order 2: charged 900 EUR", "order 2: refunded 900 EUR"]
        cancelled = ["order 3: charged 40 EUR", "order 3: refunded 40 EUR"]
        self.assertEqual(self.lines("order.py"), [*shipped, *approved, *failed, *cancelled, "paid: {1: 12}"])

    def test_tool(self):
        failed = "request /default/water_level@1 failed: KeyError: 'Atlantis'"
        self.assertEqual(self.lines("tool.py"), ["the tool is not available", "362", failed])

    def test_crawler(self):
        self.assertRegex("".join(self.lines("crawler.py")), r"^(30 requests for 30 pages, at most [12] at a time){3}$")
