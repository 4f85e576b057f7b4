"""Finds, starts and stops the servers and workers."""

import asyncio
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")

HOST = "127.0.0.1"
START_S = 60
_ISOLATED = "BENCH_IS_ISOLATED"
# Settings that could connect a peer to a service elsewhere.
_FOREIGN = ("DBOS", "RESTATE_", "TEMPORAL_", "OTEL_", "PG")
_ports: set[int] = set()


class Missing(Exception):
    """A system cannot run here, and is left out."""


def isolate() -> None:
    """Restarts this program in a network namespace that has only loopback, if the machine allows that."""
    if is_isolated():
        return
    unshare = ["unshare", "--net", *(["--map-current-user", "--keep-caps"] if os.geteuid() else [])]
    command = [*unshare, "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
    with suppress(FileNotFoundError):
        if subprocess.run([*command, "true"], stderr=subprocess.DEVNULL).returncode == 0:
            os.execvpe("unshare", [*command, sys.executable, *sys.orig_argv[1:]], {**os.environ, _ISOLATED: "1"})


def is_isolated() -> bool:
    return _ISOLATED in os.environ


def prepare_environment(folders: list[str]) -> None:
    for name in list(os.environ):
        if name.startswith(_FOREIGN) or name.lower().endswith("_proxy"):
            del os.environ[name]
    os.environ["PATH"] = os.pathsep.join([*map(os.path.abspath, folders), os.environ["PATH"]])
    # Workers run in another folder.
    os.environ["PYTHONPATH"] = os.pathsep.join(map(os.path.abspath, sys.path))


def program(name: str) -> str:
    if found := shutil.which(name):
        return found
    raise Missing(f"`{name}` is not on the PATH")


def free_port() -> int:
    while True:
        with socket.create_server((HOST, 0)) as free:
            port: int = free.getsockname()[1]
        if port not in _ports:
            _ports.add(port)
            return port


@contextmanager
def process(*command: str, env: Mapping[str, str] = {}, stop: int = signal.SIGKILL, **options: Any) -> Iterator[None]:
    """Prints the end of the process's output if it has exited by itself."""
    with tempfile.TemporaryFile() as log:
        environment = {**os.environ, **env}
        child = subprocess.Popen(command, env=environment, stdout=log, stderr=log, start_new_session=True, **options)
        try:
            yield
        finally:
            if child.poll() is None:
                os.killpg(child.pid, stop)
                child.wait()
            else:
                log.seek(0)
                print(f"{command[0]} has exited:\n{log.read()[-3000:].decode(errors='replace')}", file=sys.stderr)


@contextmanager
def python(*arguments: str) -> Iterator[None]:
    with process(sys.executable, "-m", *arguments, cwd=Path(__file__).parent.parent):
        yield


async def eventually(attempt: Callable[[], Awaitable[T]]) -> T:
    """Repeats a call until it does not raise."""
    deadline = asyncio.get_running_loop().time() + START_S
    while True:
        try:
            return await attempt()
        except Exception:
            if asyncio.get_running_loop().time() > deadline:
                raise
        await asyncio.sleep(0.1)


async def listening(port: int) -> None:
    _, writer = await eventually(lambda: asyncio.open_connection(HOST, port))
    writer.close()
