"""A real broker for tests and examples, in one call: `async with local_broker() as broker`. `TestContext` needs none."""

import asyncio
import os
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
        line = (await self._process.stdout.readline()).decode() if self._process.stdout else ""
        if not line.startswith("danube ready "):
            raise DanubeError(f"{self._program} does not start:\n{self._log.read_text()}")
        fields = dict(word.split("=", 1) for word in line.split() if "=" in word)
        self.url, self.console_url = fields["broker"], fields["http"]

    async def kill(self) -> None:
        """As a crash would."""
        if self._process and self._process.returncode is None:
            self._process.kill()
            await self._process.wait()
            _reserve_port(self.url)
            _reserve_port(self.console_url)

    async def ctl(self, *arguments: str) -> str:
        """What `danube ctl` prints."""
        command = (self._program, "ctl", *arguments, "--endpoint", self.url)
        process = await asyncio.create_subprocess_exec(*command, stdin=DEVNULL, stdout=PIPE, stderr=PIPE, env=self._environment)
        out, err = await process.communicate()
        if process.returncode:
            raise DanubeError(err.decode().strip())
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
    if await cargo.wait():
        raise DanubeError(f"cargo cannot build danube in {root}; see above")
    return str(root / os.environ.get("CARGO_TARGET_DIR", "target") / "release/danube")
