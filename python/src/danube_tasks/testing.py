"""A real broker for tests and examples, in one call: `async with local_broker() as broker`. `TestContext` needs none."""

import asyncio
import os
import re
import shutil
import socket
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from importlib import metadata
from pathlib import Path
from subprocess import DEVNULL, PIPE

from ._messaging.blocking import in_background
from ._errors import DanubeError
from ._workers.outcome import Held, Parked
from ._test_context import Submitted, TestContext

__all__ = ["Held", "LocalBroker", "Parked", "Submitted", "SyncLocalBroker", "TestContext", "local_broker", "sync_local_broker"]

# The time limits of the programs that this module runs, in seconds.
_START_S = 120.0
_KILL_S = 60.0
_BUILD_S = 7_200.0


class LocalBroker:
    """A broker on free ports of this machine, with a directory that goes with it."""

    def __init__(self, program: str, home: Path, arguments: tuple[str, ...]) -> None:
        self.url = self.console_url = "http://127.0.0.1:0"
        self.data_dir = home / "data"
        self._program, self._log, self._arguments = program, home / "log", arguments
        self._process: asyncio.subprocess.Process | None = None
        # What configures other brokers is not meant for this one.
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith("DANUBE_")}

    async def start(self) -> None:
        """Again after `kill`, with the same addresses and data."""
        addresses = ("--broker-addr", self.url.split("//")[1], "--http-addr", self.console_url.split("//")[1])
        command = (self._program, "start", "--data-dir", str(self.data_dir), *addresses, *self._arguments)
        with self._log.open("wb") as log:
            self._process = await asyncio.create_subprocess_exec(*command, stdin=DEVNULL, stdout=PIPE, stderr=log, env=self._environment)
        try:
            async with _deadline(self._process, _START_S, f"{self._program} has not started"):
                line = (await self._process.stdout.readline()).decode() if self._process.stdout else ""
        except DanubeError as error:
            raise DanubeError(f"{error}:\n{self._log.read_text()}") from None
        if not line.startswith("danube ready "):
            raise DanubeError(f"{self._program} does not start:\n{self._log.read_text()}")
        fields = dict(word.split("=", 1) for word in line.split() if "=" in word)
        self.url, self.console_url = fields["broker"], fields["http"]

    async def kill(self) -> None:
        """As a crash would."""
        if self._process and self._process.returncode is None:
            await _kill(self._process)
            _reserve_port(self.url)
            _reserve_port(self.console_url)

    async def ctl(self, *arguments: str) -> str:
        """What `danube ctl` prints."""
        command = (self._program, "ctl", *arguments, "--endpoint", self.url)
        process = await asyncio.create_subprocess_exec(*command, stdin=DEVNULL, stdout=PIPE, stderr=PIPE, env=self._environment)
        # The program limits its own waits, and its arguments may ask for a run of any length.
        out, err = await process.communicate()
        if process.returncode:
            # With JSON output, the last line repeats a refusal.
            raise DanubeError(re.sub(r'\n\{"error":.*$', "", err.decode().strip()))
        return out.decode()


@asynccontextmanager
async def local_broker(*arguments: str) -> AsyncIterator[LocalBroker]:
    """Starts the program that DANUBE_BIN names, or `danube` from its wheel or the PATH; within Danube's repository it builds one."""
    program = os.environ.get("DANUBE_BIN") or _from_wheel() or shutil.which("danube") or await _build()
    with tempfile.TemporaryDirectory(prefix="danube-") as home:
        broker = LocalBroker(program, Path(home), arguments)
        try:
            await broker.start()
            yield broker
        finally:
            await broker.kill()


class SyncLocalBroker:
    """A `LocalBroker` whose methods block."""

    def __init__(self, broker: LocalBroker, loop: asyncio.AbstractEventLoop) -> None:
        self._broker, self._loop = broker, loop
        self.url, self.console_url, self.data_dir = broker.url, broker.console_url, broker.data_dir

    def start(self) -> None:
        asyncio.run_coroutine_threadsafe(self._broker.start(), self._loop).result()

    def kill(self) -> None:
        asyncio.run_coroutine_threadsafe(self._broker.kill(), self._loop).result()

    def ctl(self, *arguments: str) -> str:
        return asyncio.run_coroutine_threadsafe(self._broker.ctl(*arguments), self._loop).result()


@contextmanager
def sync_local_broker(*arguments: str) -> Iterator[SyncLocalBroker]:
    """Starts a broker like `local_broker`, for tests without an event loop."""

    @asynccontextmanager
    async def started() -> AsyncIterator[SyncLocalBroker]:
        async with local_broker(*arguments) as broker:
            yield SyncLocalBroker(broker, asyncio.get_running_loop())

    with in_background(started()) as broker:
        yield broker


@asynccontextmanager
async def _deadline(process: asyncio.subprocess.Process, limit_s: float, problem: str) -> AsyncIterator[None]:
    """Kills the process and raises `DanubeError` if the block takes too long."""
    try:
        async with asyncio.timeout(limit_s):
            yield
    except TimeoutError:
        await _kill(process)
        raise DanubeError(f"{problem} within {limit_s:g} s") from None


async def _kill(process: asyncio.subprocess.Process) -> None:
    with suppress(ProcessLookupError):
        process.kill()
    try:
        async with asyncio.timeout(_KILL_S):
            await process.wait()
    except TimeoutError:
        raise DanubeError(f"process {process.pid}, or one that it has started, still exists {_KILL_S:g} s after it was killed") from None


def _reserve_port(url: str) -> None:
    """Leaves a free port in TIME_WAIT. For about a minute, the system then gives it only to a server that names it."""
    host, _, port = url.split("//")[1].rpartition(":")
    # If the port is taken, the next start reports that.
    with suppress(OSError), socket.create_server((host, int(port))) as server:
        server.settimeout(1)
        with socket.create_connection(server.getsockname(), timeout=1):
            server.accept()[0].close()


def _from_wheel() -> str | None:
    """Finds the binary of the `danube-broker` wheel, even if its virtual environment is not activated."""
    try:
        return next((str(file.locate()) for file in metadata.files("danube-broker") or () if file.name == "danube"), None)
    except metadata.PackageNotFoundError:
        return None


async def _build() -> str:
    above = (Path.cwd(), *Path.cwd().parents, *Path(__file__).parents)
    root = next((folder for folder in above if (folder / "crates/danube/Cargo.toml").is_file()), None)
    if root is None or not shutil.which("cargo"):
        raise DanubeError("there is no program `danube`: install the wheel danube-broker, put it on the PATH, name it in DANUBE_BIN, or run this within its repository")
    print(f"building danube in {root}; the first time that takes minutes", file=sys.stderr)
    cargo = await asyncio.create_subprocess_exec("cargo", "build", "--release", "--locked", cwd=root)
    async with _deadline(cargo, _BUILD_S, "`cargo build` has not ended"):
        await cargo.wait()
    if cargo.returncode:
        raise DanubeError(f"cargo cannot build danube in {root}; see above")
    return str(root / os.environ.get("CARGO_TARGET_DIR", "target") / "release/danube")
