"""Runs deliveries in `handlers/interpreter_host.js`, and serves the calls that it sends as lines of JSON."""

import asyncio
import itertools
import json
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from subprocess import PIPE

from lab import Package

from .programs import RETRIES, Json, spell_steps
from .world import DURATION, Crash, Delivery


class TypeScriptLibrary:
    def __init__(self, process: asyncio.subprocess.Process) -> None:
        assert process.stdin and process.stdout
        self._input = process.stdin
        self._output = process.stdout
        self._numbers = itertools.count()
        self._calls: dict[int, asyncio.Queue[Json]] = {}

    async def deliver(self, decorator: str, code: list[Json], delivery: Delivery) -> Json:
        number = next(self._numbers)
        calls = self._calls[number] = asyncio.Queue()
        handler = {"decorator": decorator, "code": code, "steps": spell_steps(code), "retries": RETRIES, "duration": DURATION}
        self._send({"delivery": number, **handler, "has_entries": delivery.has_entries, "attempt": delivery.attempt})
        try:
            while "end" not in (call := await calls.get()):
                result = getattr(delivery, call["method"])(*call["args"])
                if "request" in call:
                    self._send({"delivery": number, "request": call["request"], "result": result})
            return call
        except Crash:
            return {"end": "crashed"}
        finally:
            del self._calls[number]
            self._send({"delivery": number, "is_killed": True})

    async def dispatch(self) -> None:
        async for line in self._output:
            call = json.loads(line)
            if calls := self._calls.get(call["delivery"]):
                calls.put_nowait(call)
        raise AssertionError("the interpreter has exited")

    def _send(self, message: Json) -> None:
        self._input.write(json.dumps(message).encode() + b"\n")


@asynccontextmanager
async def typescript_library() -> AsyncIterator[TypeScriptLibrary]:
    with tempfile.TemporaryDirectory() as home:
        package = Package("typescript", Path(home))
        process = await asyncio.create_subprocess_exec(
            package.interpreter, "interpreter_host.js", cwd=home, stdin=PIPE, stdout=PIPE
        )
        library = TypeScriptLibrary(process)
        try:
            async with asyncio.TaskGroup() as group:
                dispatching = group.create_task(library.dispatch())
                yield library
                dispatching.cancel()
        finally:
            if process.returncode is None:
                process.kill()
            await process.wait()
