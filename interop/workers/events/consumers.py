"""Runs a consumer as a process, and restarts it as a supervisor would."""

import asyncio
import json
import os
import random
import signal
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from lab import PATIENCE_S, Package

from .plan import Consumer
from .site import Site

#: The exit codes of a consumer that was asked to leave. The signal can come before the program handles it.
LEFT = (0, -signal.SIGTERM, -signal.SIGINT)


class Supervisor:
    def __init__(self, site: Site, package: Package, directory: Path, consumer: Consumer, topic: str, subscription: str) -> None:
        self.starts = 0
        self._site = site
        self._package = package
        self._directory = directory
        self._log = directory / f"{subscription}.log"
        self._argument = json.dumps({"topic": topic, "subscription": subscription, **vars(consumer)})
        self._process: asyncio.subprocess.Process | None = None
        self._left: asyncio.subprocess.Process | None = None
        self._is_wanted = asyncio.Event()

    async def run(self, on_launch: Callable[[int], None]) -> None:
        """Keeps the consumer running from `join` to `leave`, until cancelled. Fails if it ends by itself.

        `on_launch` gets the id of each new process.
        """
        try:
            while await self._is_wanted.wait():
                self._process = await self._start()
                on_launch(self._process.pid)
                if not self._is_wanted.is_set():
                    self.kill()
                code = await self._process.wait()
                is_expected = code == -signal.SIGKILL or (self._process is self._left and code in LEFT)
                assert is_expected, f"{self._argument} has ended with {code}:\n{self._log.read_text()[-3000:]}"
        finally:
            if self._process:
                self.kill()
                await self._process.wait()

    def join(self) -> None:
        self._is_wanted.set()

    async def leave(self) -> None:
        self._is_wanted.clear()
        self._left = self._process
        if self._left:
            self._send(signal.SIGTERM)
            await asyncio.wait_for(self._left.wait(), PATIENCE_S)

    def kill(self) -> None:
        self._send(signal.SIGKILL)

    def _send(self, number: signal.Signals) -> None:
        # `Process.send_signal` polls, and can so take the exit code from asyncio.
        if self._process and self._process.returncode is None:
            with suppress(ProcessLookupError):
                os.kill(self._process.pid, number)

    async def _start(self) -> asyncio.subprocess.Process:
        self.starts += 1
        broker = random.choice(self._site.reachable())
        variables = {"DANUBE_SERVICE_ADDR": broker.url, "DANUBE_HTTP_ADDR": broker.http_url}
        variables |= {"QUEUE": "", "RUN_DIRECTORY": str(self._directory)}
        command = [self._package.interpreter, f"events{self._package.extension}", self._argument]
        with self._log.open("ab") as log:
            return await asyncio.create_subprocess_exec(
                *command, cwd=self._package.home, env=os.environ | variables, stdout=log, stderr=log
            )
