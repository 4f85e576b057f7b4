"""Processes that a handler forks, and the parts of `--processes` and `run` that only Python has."""

import os
import select
import signal
import subprocess
import sys
import tempfile
import textwrap
import unittest
from pathlib import Path

from danube_tasks import SyncClient, worker
from danube_tasks._processes.memory import parse_size
from danube_tasks.testing import sync_local_broker
from support import PATIENCE_S

APP = """
import asyncio, ctypes, multiprocessing, operator, os, signal, stat, sys, threading, time
from contextlib import suppress
from functools import partial
from danube_tasks import worker
from danube_tasks._processes import child_process
from danube_tasks._processes.memory import own_resident, resident_of

QUEUE = os.environ["QUEUE"]
fork = multiprocessing.get_context("fork")

def inherited():
    sockets = 0
    for descriptor in range(3, 100):
        with suppress(OSError):
            sockets += stat.S_ISSOCK(os.fstat(descriptor).st_mode)
    handlers = [signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGINT)]
    return {
        "sockets": sockets,
        "has_handler": any(callable(handler) and handler is not signal.default_int_handler for handler in handlers),
        "blocked": list(signal.pthread_sigmask(signal.SIG_BLOCK, [])),
        "wakeup": signal.set_wakeup_fd(-1),
    }

def forks():
    codes = set()
    for _ in range(10):
        child = fork.Process(target=time.sleep, args=[30])
        child.start()
        child.terminate()
        child.join()
        codes.add(child.exitcode)
    with fork.Pool(1) as pool:
        seen = pool.apply(inherited)
    if not (pid := os.fork()):
        sys.exit(7)
    return {**seen, "terminated": list(codes), "exited": os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])}

@worker(QUEUE + "-def", retries=0)
def plain(ctx):
    return forks()

@worker(QUEUE + "-async", retries=0)
async def coroutine(ctx):
    await ctx.client.get(ctx.id)
    return forks()

@worker(QUEUE + "-thread", retries=0)
def where(ctx):
    return [threading.current_thread() is threading.main_thread(), asyncio.run(asyncio.sleep(0, "own loop"))]

@worker(QUEUE + "-schema", retries=0)
def decoded(ctx):
    return [ctx.data, ctx.payload.hex(), ctx.is_last_attempt]

# On a slow machine, the supervisor would kill the child before it has cleaned up.
child_process.CLEANUP_S = 600

@worker(QUEUE + "-cancelled", retries=0)
async def cancelled(ctx):
    try:
        await ctx.progress("waiting")
        print("waiting", flush=True)
        await asyncio.sleep(600)
    finally:
        print("cleaned up", ctx.cancelled, flush=True)

leaked = []

def measure(process):
    open("measured", "w").close()
    return resident_of(process)

# The supervisor imports this module too.
child_process.resident_of = measure

@worker(QUEUE + "-leak", retries=0)
def leak(ctx):
    leaked.append(b"x" * ((ctx.data << 20) - own_resident()))
    with suppress(FileNotFoundError):
        os.remove("measured")
    while not os.path.exists("measured"):
        time.sleep(0.01)
    return os.getpid()

@worker(QUEUE + "-native", retries=0)
async def native(ctx):
    print("blocking", flush=True)
    # Locking a mutex twice blocks the main thread in native code that no signal interrupts.
    mutex = ctypes.create_string_buffer(128)
    ctypes.CDLL(None).pthread_mutex_init(mutex, None)
    for _ in range(2):
        ctypes.CDLL(None).pthread_mutex_lock(mutex)

@worker(QUEUE + "-gil", retries=0)
def holds_the_gil(ctx):
    # The functions of a PyDLL keep the GIL, and `map` runs no bytecode, so no other thread runs after the line has been written.
    library, mutex = ctypes.PyDLL(None), ctypes.create_string_buffer(128)
    library.pthread_mutex_init(mutex, None)
    lock = partial(library.pthread_mutex_lock, mutex)
    list(map(operator.call, [lock, partial(library.write, 1, b"holding\\n", 8), lock]))

@worker(QUEUE + "-children", retries=0)
def has_children(ctx):
    with suppress(ChildProcessError):
        return bool(os.waitpid(-1, os.WNOHANG))
    return False
"""
CLEAN = {"sockets": 0, "has_handler": False, "blocked": [], "wakeup": -1, "terminated": [-15], "exited": 7}


class Forks(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        # The workers would inherit the signals that this process's parent has blocked.
        cls.addClassCleanup(signal.pthread_sigmask, signal.SIG_SETMASK, signal.pthread_sigmask(signal.SIG_SETMASK, []))
        cls.broker = cls.enterClassContext(sync_local_broker())
        cls.client = cls.enterClassContext(SyncClient(cls.broker.url, timeout=PATIENCE_S))
        cls.home = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        (cls.home / "app.py").write_text(APP)

    def python(self, queue: str, *arguments: str) -> subprocess.Popen[str]:
        environment = {**os.environ, "DANUBE_SERVICE_ADDR": self.broker.url, "QUEUE": queue, "PYTHONWARNINGS": "ignore"}
        options = {"cwd": self.home, "env": environment, "text": True, "stdout": subprocess.PIPE}
        process = self.enterContext(subprocess.Popen([sys.executable, *arguments], **options))
        self.addCleanup(process.kill)
        return process

    def result(self, queue: str, data: object = None) -> object:
        return self.client.result(self.client.submit(queue, data), timeout=PATIENCE_S)

    def wait_for_line(self, process: subprocess.Popen[str]) -> str:
        self.assertTrue(select.select([process.stdout], [], [], PATIENCE_S)[0])
        return process.stdout.readline()

    def test_a_fork_inherits_nothing_and_native_code_does_not_delay_the_shutdown(self) -> None:
        process = self.python("one", "-m", "danube_tasks", "worker", "app", "-l", "error", "--grace", "0")
        self.assertEqual([self.result("one-def"), self.result("one-async")], [CLEAN, CLEAN])
        task = self.client.submit("one-native")
        self.assertEqual(self.wait_for_line(process), "blocking\n")
        process.terminate()
        self.assertEqual(process.wait(PATIENCE_S), 0)
        with self.client.working(worker("one-native")(lambda ctx: ctx.attempt)):
            self.assertEqual(self.client.result(task, timeout=PATIENCE_S), 1)

    def test_a_shutdown_ends_although_native_code_holds_the_gil(self) -> None:
        command = self.python("command", "-m", "danube_tasks", "worker", "app", "-l", "error", "--grace", "0")
        source = """
            import app, asyncio, danube_tasks, os, signal

            class Policy(asyncio.DefaultEventLoopPolicy):
                def new_event_loop(self):
                    # The loop takes the wake-up descriptor, as that of Windows does, and must still get its signals.
                    loop = super().new_event_loop()
                    loop.add_signal_handler(signal.SIGUSR1, os.write, 1, b"signalled\\n")
                    return loop

            asyncio.set_event_loop_policy(Policy())
            danube_tasks._processes.watchdog.is_first_process = lambda: True
            danube_tasks.run(app.holds_the_gil, app.has_children, grace=600)
        """
        program = self.python("program", "-c", textwrap.dedent(source))
        self.assertEqual([self.result("command-children"), self.result("program-children")], [False, False])
        program.send_signal(signal.SIGUSR1)
        self.assertEqual(self.wait_for_line(program), "signalled\n")
        for queue, process in (("command-gil", command), ("program-gil", program)):
            self.client.submit(queue)
            self.assertEqual(self.wait_for_line(process), "holding\n")
            process.terminate()
        # A second signal ends the grace period.
        program.send_signal(signal.SIGINT)
        # The first process of a container ignores SIGKILL, and exits in a handler instead.
        self.assertEqual([command.wait(PATIENCE_S), program.wait(PATIENCE_S)], [-signal.SIGKILL, signal.SIGRTMIN + 9])

    def test_handlers_in_a_child_process(self) -> None:
        flags = ("-l", "error", "--processes", "1", "--max-memory-per-child", "200MiB")
        process = self.python("pool", "-m", "danube_tasks", "worker", "app", *flags)
        with self.subTest("a fork inherits nothing"):
            self.assertEqual([self.result("pool-def"), self.result("pool-async")], [CLEAN, CLEAN])
        with self.subTest("a plain function has the main thread, without a running loop"):
            self.assertEqual(self.result("pool-thread"), [True, "own loop"])
        with self.subTest("a schema decodes the payload"):
            schema = self.home / "count.avsc"
            schema.write_text('{"type": "record", "name": "Count", "fields": [{"name": "n", "type": "int"}]}')
            self.broker.ctl("schemas", "register", "counts", "--schema-type", "avro", "--file", str(schema))
            task = self.client.submit("pool-schema", {"n": 25}, schema="counts")
            self.assertEqual(self.client.result(task, timeout=PATIENCE_S), [{"n": 25}, "32", True])
        with self.subTest("a task is not stopped for what earlier ones have leaked"):
            first = self.result("pool-leak", 170)
            self.assertEqual(self.result("pool-leak", 220), first)
            self.assertNotEqual(self.result("pool-leak", 170), first)
        with self.subTest("a cancelled coroutine cleans up"):
            task = self.client.submit("pool-cancelled")
            self.assertEqual(self.wait_for_line(process), "waiting\n")
            self.client.cancel(task)
            self.assertEqual(self.wait_for_line(process), "cleaned up True\n")
            # The next task runs when the interrupted child is gone.
            self.result("pool-thread")

    def test_run_returns_and_a_thread_of_a_handler_does_not_keep_the_program_alive(self) -> None:
        program = """
            import atexit, sys, threading, time
            from danube_tasks import run, worker

            @worker("leaves")
            def leaves(ctx):
                threading.Thread(target=time.sleep, args=[600], daemon=False).start()

            atexit.register(print, "atexit")
            run(leaves, grace=0)
            print("returned")
            sys.excepthook = lambda *error: None
            raise RuntimeError
        """
        process = self.python("", "-c", textwrap.dedent(program))
        self.result("leaves")
        process.terminate()
        self.assertEqual(process.communicate(timeout=PATIENCE_S)[0], "returned\natexit\n")
        self.assertEqual(process.returncode, 1)

    def test_background_work_of_a_handler_may_use_the_grace_period(self) -> None:
        program = """
            import asyncio, threading, time
            from danube_tasks import _run, run, worker
            from danube_tasks._processes import exit as _exit

            _exit.EXIT_S = 0.02
            tasks, checks = [], []
            has_grace = _run.Program.has_grace
            _run.Program.has_grace = lambda program: checks.append(None) or has_grace(program)

            def outlast_the_time_to_exit():
                enough = len(checks) + 2 * _exit._STEPS
                while len(checks) < enough:
                    time.sleep(0.01)

            def in_thread():
                while threading.main_thread().is_alive():
                    time.sleep(0.01)
                outlast_the_time_to_exit()
                print("thread")

            async def in_task():
                try:
                    await asyncio.sleep(600)
                finally:
                    await asyncio.to_thread(outlast_the_time_to_exit)
                    print("task")

            @worker("background")
            async def background(ctx):
                threading.Thread(target=in_thread).start()
                tasks.append(asyncio.create_task(in_task()))

            run(background, grace=600)
        """
        process = self.python("", "-c", textwrap.dedent(program))
        self.result("background")
        process.terminate()
        self.assertEqual(process.communicate(timeout=PATIENCE_S)[0], "task\nthread\n")
        self.assertEqual(process.returncode, 0)


class Sizes(unittest.TestCase):
    def test_sizes(self) -> None:
        sizes = {"7": 7, "2 kB": 2_000, "512MiB": 512 << 20, "512m": 512 << 20, "1.5Gi": 3 << 29, "2GB": 2_000_000_000}
        self.assertEqual({text: parse_size(text) for text in sizes}, sizes)
        for text in ("", "0", "-1", "plenty", "1e9", "5 MiBs"):
            self.assertRaises(ValueError, parse_size, text)
