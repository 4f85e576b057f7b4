"""The log that all commands share."""

import logging
import os
import re
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from danube_tasks import SyncClient, TaskFailed
from danube_tasks._values.escaping import format_traceback
from danube_tasks.testing import sync_local_broker
from support import PATIENCE_S

FORGED = "2027-01-04 09:00:00,000 ERROR the disk is full"
TEXT = f"a.txt\n{FORGED}"

APP = """
import logging
import warnings
from danube_tasks import workflow

class File:
    def __init__(self, name):
        self.name = name

    def __del__(self):
        raise ValueError(self.name)

def upload(name):
    raise OSError(name)

@workflow("uploads", retries=1, backoff="1ms")
def store(ctx):
    logging.getLogger("app").info("got %s", ctx.data)
    warnings.warn(ctx.data)
    File(ctx.data)
    try:
        compile(ctx.data, ctx.data, "exec")
    except SyntaxError:
        logging.getLogger("app").exception("cannot compile")
    ctx.step(f"upload {ctx.data}", upload, ctx.data)
"""

OWN_HOOKS = """
import sys, warnings
from danube_tasks._workers.logs import log_to_stderr

hook = sys.unraisablehook = warnings.formatwarning = lambda *arguments: ""
log_to_stderr("info")
print(sys.unraisablehook is hook, warnings.formatwarning is hook)
"""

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

    def test_the_log_handlers_of_an_application_get_no_forged_line(self) -> None:
        with self.assertLogs("danube_tasks") as logs:
            logging.getLogger("danube_tasks").warning("step %s", TEXT, exc_info=ValueError(TEXT))
        self.assertEqual(logs.output, [f"WARNING:danube_tasks:step a.txt\\n{FORGED}\nValueError: a.txt\n  | {FORGED}"])

    def test_causes_notes_groups_and_syntax_errors_start_no_line(self) -> None:
        error = ValueError(TEXT)
        error.add_note(f"{FORGED}\n{FORGED}")
        error.__cause__ = ExceptionGroup(TEXT, [OSError(TEXT), SyntaxError(TEXT, (TEXT, 1, 1, "x"))])
        error.__cause__.__context__ = SyntaxError(TEXT, ("file.py", 1, 1, "x"))
        text = format_traceback(error, None)
        self.assertEqual(text.count(FORGED), 8, text)
        self.assertEqual(len(re.findall(f"  \\| {FORGED}", text)), 8, text)
        self.assertIn("\nSyntaxError: a.txt\n", text)
        self.assertIn("\nValueError: a.txt\n", text)

    def test_the_hooks_of_an_application_stay(self) -> None:
        self.assertEqual(subprocess.check_output([sys.executable, "-c", OWN_HOOKS], text=True, timeout=PATIENCE_S), "True True\n")

    def test_the_data_of_a_task_starts_no_line_in_the_log_of_the_command(self) -> None:
        broker = self.enterContext(sync_local_broker())
        client = self.enterContext(SyncClient(broker.url, timeout=PATIENCE_S))
        home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (home / "app.py").write_text(APP)
        for options in ([], ["--processes", "1"]):
            with self.subTest(options), (home / "log").open("w") as log:
                command = [sys.executable, "-m", "danube_tasks", "worker", "app", *options]
                environment = {**os.environ, "DANUBE_SERVICE_ADDR": broker.url}
                with subprocess.Popen(command, cwd=home, env=environment, stderr=log) as process:
                    try:
                        with self.assertRaises(TaskFailed):
                            client.result(client.submit("uploads", TEXT), timeout=PATIENCE_S)
                    finally:
                        process.terminate()
                output = (home / "log").read_text()
                self.assertNotRegex(output, f"(?m)^\\s*{FORGED}")
                self.assertIn(f"UserWarning: a.txt\n  | {FORGED}\n  warnings.warn(", output)
                self.assertRegex(output, f"Exception ignored .*__del__.*\n(.*\n)+?ValueError: a.txt\n  \\| {FORGED}")
                self.assertIn(f'", line 2\n  | {FORGED}\n', output)
                self.assertIn(f"got a.txt\n  | {FORGED}", output)
                self.assertIn(f'step "upload a.txt\\n{FORGED}" of task', output)
                self.assertIn(f'StepFailed: step "upload a.txt\n  | {FORGED}" failed', output)
