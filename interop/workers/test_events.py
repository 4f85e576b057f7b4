"""A short run of the seeded test of events. It has every layout of topics, type of subscription and plot, and a killed broker."""

import os
import subprocess
import sys
import unittest
from pathlib import Path

ROUNDS = 6


class Events(unittest.TestCase):
    def test_a_few_rounds_on_one_broker(self) -> None:
        seed = os.environ.get("DANUBE_TEST_SEED", "1")
        command = [sys.executable, "-m", "events", "--standalone", f"--rounds={ROUNDS}", f"--seed={seed}"]
        run = subprocess.run(command, cwd=Path(__file__).parent, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        self.assertEqual(run.returncode, 0, run.stdout)
