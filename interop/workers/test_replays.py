"""The short form of the property test for workflows. Its cases are fixed, and the long form looks for new ones."""

import subprocess
import sys
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from replays.libraries import LIBRARIES


class Replays(unittest.TestCase):
    def play(self, *options, libraries=tuple(LIBRARIES)):
        def play_on(library):
            command = [sys.executable, "-m", "replays", "--seed=5", f"--library={library}", *options]
            return subprocess.run(command, cwd=Path(__file__).parent, capture_output=True, text=True)

        # A run spends much of its time waiting for late branches, so the libraries run side by side.
        with ThreadPoolExecutor(len(libraries)) as pool:
            for library, played in zip(libraries, pool.map(play_on, libraries), strict=True):
                with self.subTest(library):
                    self.assertEqual(played.returncode, 0, played.stdout + played.stderr)

    def test_a_workflow_repeats_no_effect_and_confuses_no_value(self):
        self.play("--decorator=workflow", "--short")

    def test_the_same_checks_find_both_under_a_worker(self):
        self.play("--decorator=worker", "--percent=4", "--family=unordered sets", "--family=own names")

    def test_each_check_of_strict_steps_fails_without_the_option(self):
        # These cases have no branches, so their findings do not depend on timing.
        cases = [f"--case=5.{number}" for number in (93, 186, 315, 393, 439)]
        self.play("--decorator=workflow", "--family=strict edits", "--without-strict", *cases, libraries=["async"])
