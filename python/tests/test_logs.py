"""The log that all commands share."""

import subprocess
import sys
import unittest

from support import PATIENCE_S

PROGRAM = r"""
import logging
from danube_tasks._workers.logs import log_to_stderr

log_to_stderr("debug")
text = "a\x1b[2J\r\x9b\tb"
for name in ("danube_tasks", "library"):
    logging.getLogger(name).debug("100%% %s", text, exc_info=ValueError(text))
raise ValueError(text)
"""


class Logs(unittest.TestCase):
    def test_control_characters_are_escaped_in_messages_and_tracebacks(self) -> None:
        output = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, timeout=PATIENCE_S).stderr.decode()
        escaped = "a\\x1b[2J\\r\\x9b\tb\n"
        self.assertEqual(output.count(f"DEBUG 100% {escaped}"), 2, output)
        self.assertEqual(output.count(f"ValueError: {escaped}"), 3, output)
