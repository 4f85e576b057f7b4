"""Runs `submit_django.py` with each version of Django."""

import subprocess
import sys
import unittest
from pathlib import Path

import support
from brokers import TIMEOUT_S


class DjangoConnections(unittest.TestCase):
    def test_a_task_shares_the_fate_of_its_atomic_block(self) -> None:
        program = Path(__file__).with_name("submit_django.py")
        subprocess.run([sys.executable, program, support.database()], check=True, timeout=TIMEOUT_S)
