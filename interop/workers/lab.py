"""What a scenario works with: a broker, a client, and worker processes of one package."""

import asyncio
import fcntl
import itertools
import json
import os
import shutil
import signal
import sys
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any, TypeVar
from unittest import TestCase

import leases
import long_deadlines
from danube_tasks import Client, TaskInfo
from danube_tasks.testing import LocalBroker

T = TypeVar("T")

# Nothing that a scenario waits for takes this long unless it hangs.
PATIENCE_S = 90
POLL_S = 0.05
ROUNDS = int(os.environ.get("DANUBE_TEST_ROUNDS", "0"))
HANDLERS = Path(__file__).parent / "handlers"


class Package:
    """An application directory that has the handlers, and in which a package is installed."""

    def __init__(self, name: str, home: Path) -> None:
        self.name, self.home = name, home
        self.is_python = name == "python"
        self.extension = ".py" if self.is_python else ".js"
        self.interpreter = sys.executable if self.is_python else os.environ["NODE"]
        self.command = ["-m", "danube_tasks"] if self.is_python else [str(home / "node_modules/danube-tasks/dist/cli.js")]
        shutil.copytree(HANDLERS, home, dirs_exist_ok=True)
        if not self.is_python:
            self._install(Path(os.environ["TYPESCRIPT_PACKAGE"]))

    def _install(self, built: Path) -> None:
        modules = self.home / "node_modules"
        shutil.copytree(built / "dist", modules / "danube-tasks/dist")
        long_deadlines.prepare_typescript(modules / "danube-tasks/dist")
        shutil.copy(built / "package.json", modules / "danube-tasks")
        for module in (built / "node_modules").iterdir():
            (modules / module.name).symlink_to(module)
        (self.home / "package.json").write_text('{"private": true, "type": "module"}')


class Process:
    """A program that a scenario has started. Its output goes to a file, which its children may keep open."""

    def __init__(self, process: asyncio.subprocess.Process, log: Path) -> None:
        self._process, self._log = process, log
        self.pid = process.pid

    @property
    def output(self) -> str:
        return self._log.read_text(errors="replace")

    @property
    def is_running(self) -> bool:
        return self._process.returncode is None

    @property
    def has_survivors(self) -> bool:
        """Whether it or any descendant that shares its output is alive. They all hold the lock on that file."""
        with self._log.open("rb") as output:
            try:
                fcntl.flock(output, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
        return False

    def send(self, number: signal.Signals) -> None:
        with suppress(ProcessLookupError):
            self._process.send_signal(number)

    async def ended(self, limit_s: float | None = PATIENCE_S) -> int:
        return await asyncio.wait_for(self._process.wait(), limit_s)

    async def prints(self, text: str, times: int = 1) -> None:
        await until(lambda: self.output.count(text) >= times)

    async def kill(self) -> None:
        self.send(signal.SIGKILL)
        await self.ended()


class Lab:
    """One run of one scenario. Scenarios share the broker, so each has queues of its own."""

    def __init__(self, test: TestCase, name: str, package: Package, broker: LocalBroker, client: Client) -> None:
        self.test, self.package, self.broker, self.client = test, package, broker, client
        self.queue = f"/default/{name}"
        """The handlers read it from `QUEUE`. Further queues have it as a prefix."""
        self.long_deadlines = long_deadlines.USUAL
        """The groups of deadlines that are long in the programs started from now on. Remove those that the scenario examines."""
        self.stack = AsyncExitStack()
        self.processes: list[Process] = []
        self.directory = package.home / "runs" / name
        self.directory.mkdir(parents=True)
        (self.directory / "records").touch()
        self.wrapper: list[str] = []
        """The command under which programs are started."""
        self._numbers = itertools.count()
        self._retrying = asyncio.Lock()
        self._queues_for_deaths: list[str] = []

    async def retry(self, task: str, *flags: str) -> str:
        """Runs one `tasks retry` at a time. The broker refuses one that has waited 3 s for another of the same queue."""
        async with self._retrying:
            return await self.broker.ctl("tasks", "retry", task, *flags)

    async def create_queue_for_deaths(self, queue: str, retries: int, *flags: str) -> None:
        """Creates a queue whose leases expire soon after their worker's death. Call it before that worker starts."""
        self._queues_for_deaths.append(queue)
        await self.broker.ctl("topics", "create", queue, "--intent", "task_queue", *flags)
        policy = [f"--max-redelivery-count={retries}", f"--ack-timeout-ms={leases.LEASE_S}s", "--base-redelivery-delay-ms=10"]
        await self.broker.ctl("topics", "set-failure-policy", queue, "--subscription=workers", *policy)

    async def worker(self, module: str, *flags: str, **variables: str) -> Process:
        """Starts `danube-tasks worker` on a module of `handlers/`. `module:name` selects one of its workers."""
        file, colon, selected = module.partition(":")
        return await self.command("worker", file + self.package.extension + colon + selected, *flags, **variables)

    async def command(self, *arguments: str, **variables: str) -> Process:
        return await self._start([*self.package.command, *arguments], variables)

    async def program(self, module: str, *arguments: str, **variables: str) -> Process:
        """Runs a module of `handlers/` as a program."""
        return await self._start([module + self.package.extension, *arguments], variables)

    def records(self, what: str | None = None) -> list[dict[str, Any]]:
        """Returns what the handlers have passed to `record`, in order."""
        complete_lines = (self.directory / "records").read_text().split("\n")[:-1]
        return [record for record in map(json.loads, complete_lines) if what in (None, record["what"])]

    async def recorded(self, what: str, times: int = 1) -> list[dict[str, Any]]:
        await until(lambda: len(self.records(what)) >= times)
        return self.records(what)

    def open_gate(self, name: str) -> None:
        """Lets the handlers continue that wait in `gate(name)`."""
        (self.directory / name).touch()

    async def reaches(self, task: str, *states: str) -> TaskInfo:
        async with asyncio.timeout(PATIENCE_S):
            while (info := await self.client.get(task)).state not in states:
                await asyncio.sleep(POLL_S)
        return info

    async def _start(self, arguments: list[str], variables: dict[str, str]) -> Process:
        environment = {
            **os.environ,
            "DANUBE_SERVICE_ADDR": self.broker.url,
            "DANUBE_HTTP_ADDR": self.broker.console_url,
            "QUEUE": self.queue,
            "RUN_DIRECTORY": str(self.directory),
            "LONG_DEADLINES": " ".join(self.long_deadlines),
            **variables,
        }
        relay = None
        if self._queues_for_deaths and not self.package.is_python:
            relay = leases.ReceiptRelay(environment["DANUBE_HTTP_ADDR"])
            environment["DANUBE_HTTP_ADDR"] = await relay.start(self.stack)
        log = self.directory / f"output-{next(self._numbers)}"
        with log.open("wb") as output:
            fcntl.flock(output, fcntl.LOCK_EX)
            streams = {"stdin": asyncio.subprocess.DEVNULL, "stdout": output, "stderr": output}
            command = [*self.wrapper, self.package.interpreter, *arguments]
            started = await asyncio.create_subprocess_exec(*command, cwd=self.package.home, env=environment, **streams)
        process = Process(started, log)
        self.processes.append(process)
        self.stack.push_async_callback(process.kill)
        if self._queues_for_deaths:
            self.stack.push_async_callback(_stop, asyncio.create_task(self._expire_leases_after_death(process, relay)))
        return process

    async def _expire_leases_after_death(self, process: Process, relay: leases.ReceiptRelay | None) -> None:
        if await process.ended(limit_s=None) == 0:
            return
        if relay:
            await relay.expire(PATIENCE_S)
        else:
            await asyncio.sleep(leases.NOTICE_S)
            for queue in self._queues_for_deaths:
                await leases.expire_disconnected(self.client, queue, PATIENCE_S)


async def _stop(task: asyncio.Task[None]) -> None:
    """Cancels a task, or raises the error with which it has ended."""
    if not task.cancel():
        await task


async def until(check: Callable[[], T]) -> T:
    async with asyncio.timeout(PATIENCE_S):
        while not (found := check()):
            await asyncio.sleep(POLL_S)
    return found
