"""Threads, forks, signals and the `danube-tasks worker` command."""

import asyncio
import os
import signal
import subprocess
import sys
import tempfile
import textwrap
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from danube_tasks import Client, Refused, SyncClient, worker
from danube_tasks.testing import sync_local_broker
from support import PATIENCE_S

APP = """
from danube_tasks import worker

@worker("command", retries=0)
def wait(ctx):
    print("handling", 1 / ctx.data, flush=True)
    return open(0, closefd=False).readline()
"""

THRESHOLD_PROGRAM = """
import gc, runpy
gc.set_threshold({threshold}, 11, 12)
runpy.run_module("danube_tasks", run_name="__main__")
"""


class Processes(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        cls.broker = cls.enterClassContext(sync_local_broker())
        cls.client = cls.enterClassContext(SyncClient(cls.broker.url))
        cls.enterClassContext(cls.client.working(worker("echo", concurrency=4)(lambda ctx: ctx.data)))
        cls.home = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        (cls.home / "app.py").write_text(APP)

    def python(self, *arguments: str) -> subprocess.Popen[str]:
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        environment = {**os.environ, "DANUBE_SERVICE_ADDR": self.broker.url, "PYTHONWARNINGS": "ignore::DeprecationWarning"}
        child = self.enterContext(
            subprocess.Popen([sys.executable, *arguments], cwd=self.home, env=environment, text=True, **pipes)
        )
        watchdog = threading.Timer(PATIENCE_S, child.kill)
        watchdog.start()
        self.addCleanup(watchdog.cancel)
        self.addCleanup(child.kill)
        return child

    def expect(self, child: subprocess.Popen[str], *texts: str) -> None:
        for text in texts:
            seen = ""
            while text not in (line := child.stdout.readline()):
                seen += line
                self.assertTrue(line, f"no {text!r} in:\n{seen}")

    def output(self, program: str) -> str:
        return self.python("-c", textwrap.dedent(program)).communicate(timeout=PATIENCE_S)[0]

    def test_the_command_raises_only_the_old_default_threshold_of_the_garbage_collector(self) -> None:
        (self.home / "thresholds.py").write_text("import gc; print(gc.get_threshold(), flush=True)")
        for threshold, expected in [(700, "(2000, 11, 12)"), (100, "(100, 11, 12)")]:
            self.expect(self.python("-c", THRESHOLD_PROGRAM.format(threshold=threshold), "worker", "thresholds"), expected)

    def test_threads_and_event_loops_share_a_client(self) -> None:
        shared = Client(self.broker.url)

        def echo(number: int) -> int:
            task = asyncio.run(shared.submit("echo", number)) if number % 2 else self.client.submit("echo", number)
            return self.client.result(task, timeout=PATIENCE_S)

        with ThreadPoolExecutor(8) as pool:
            self.assertEqual(list(pool.map(echo, range(100))), list(range(100)))

    def test_a_blocking_handler_waits_for_a_subtask(self) -> None:
        with self.client.working(worker("parent")(lambda ctx: ctx.client.result(ctx.submit("echo", 7)))):
            self.assertEqual(self.client.request("parent"), 7)
        with self.assertRaises(Refused), self.client.working(worker("not a name")(print)):
            self.fail("the worker started")

    def test_a_client_that_is_in_use_works_on_both_sides_of_a_fork(self) -> None:
        program = """
            import os, sys, threading
            from danube_tasks import SyncClient
            with SyncClient() as client:
                assert client.request("echo", 1) == 1
                busy = threading.Thread(target=lambda: [client.request("echo") for _ in range(30)])
                busy.start()
                for number in range(3):
                    if not os.fork():
                        print(client.request("echo", number))
                        sys.exit()
                    assert os.wait()[1] == 0
                busy.join()
                print(client.request("echo", "parent"))
        """
        self.assertEqual(self.output(program), "0\n1\n2\nparent\n")

    def test_run_works_outside_the_main_thread(self) -> None:
        program = """
            import threading
            from danube_tasks import SyncClient, run, worker
            threading.Thread(target=run, args=[worker("threaded")(lambda ctx: "ran")], daemon=True).start()
            client = SyncClient()
            print(client.result(client.submit("threaded")))
        """
        self.assertEqual(self.output(program), "ran\n")

    def test_the_command_logs_failures_and_explains_its_shutdown(self) -> None:
        child = self.python("-m", "danube_tasks", "worker", "app", "--grace", "5 min")
        self.expect(child, "worker wait started on /default/command")
        failing, task = self.client.submit("command", 0), self.client.submit("command", 1)
        self.expect(child, f"task {failing} failed at attempt 1", "Traceback", "handling 1.0")
        child.send_signal(signal.SIGINT)
        self.expect(child, "press Ctrl-C again", f"waiting up to 300 s for 1 running task(s) of wait: {task}")
        child.send_signal(signal.SIGINT)
        self.expect(child, "returning to the queue", "worker wait stopped")
        self.assertEqual(child.wait(), 0)
        child = self.python("-m", "danube_tasks", "worker", "./app.py:wait", "--grace", "300")
        self.expect(child, "handling 1.0")
        child.terminate()
        self.expect(child, "waiting up to")
        child.communicate("finished")
        self.assertEqual((child.returncode, self.client.result(task, timeout=0)), (0, "finished"))

    def test_the_command_explains_wrong_arguments(self) -> None:
        for arguments, text in (
            (["nosuch.tasks"], "no module"),
            (["json"], "no workers"),
            (["app:send"], "it has wait"),
            (["app", "--grace", "soon"], "not a duration"),
        ):
            child = self.python("-m", "danube_tasks", "worker", *arguments)
            self.assertRegex(child.communicate()[0], f"^error: .*{text}")
            self.assertEqual(child.returncode, 2)
