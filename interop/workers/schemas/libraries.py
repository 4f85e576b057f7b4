"""Producers and consumers in both packages, behind one interface. Python's run in this process."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from subprocess import PIPE
from typing import Any, Protocol

from brokers import Broker
from danube_tasks import Client, Context, DanubeError, worker
from lab import PATIENCE_S, Package

from .checks import Failure
from .values import as_in_typescript, from_tagged, to_tagged

LINE_BYTES_MAX = 1 << 24


@dataclass(frozen=True)
class Producer:
    topic: str
    #: `None` leaves it to the library to find the topic's subject.
    subject: str | None
    version: int | str
    #: Whether it has a new client, which has cached nothing.
    is_restarted: bool


@dataclass(frozen=True)
class Consumer:
    topic: str
    subscription: str
    version: int | str | None
    is_handler: bool


class Library(Protocol):
    name: str

    async def publish(self, producer: Producer, value: Any) -> Failure | None: ...

    async def start(self, consumer: Consumer) -> None:
        """Starts to consume from the first message."""

    async def receive(self, consumer: Consumer, count: int) -> list[tuple[int, Any | Failure]]:
        """Returns the offsets and the data of the consumer's next messages."""

    async def reset(self) -> None:
        """Stops all consumers."""


class PythonLibrary:
    name = "python"

    def __init__(self, url: str, client: Client) -> None:
        self._url = url
        self._client = client
        self._stack = AsyncExitStack()
        self._inboxes: dict[Consumer, asyncio.Queue[tuple[int, Any]]] = {}

    async def publish(self, producer: Producer, value: Any) -> Failure | None:
        async with Client(self._url, timeout=PATIENCE_S) as restarted:
            client = restarted if producer.is_restarted else self._client
            try:
                await client.publish(producer.topic, value, schema=producer.subject, schema_version=producer.version)
            except (DanubeError, ValueError) as error:
                return Failure(type(error).__name__, str(error))
        return None

    async def start(self, consumer: Consumer) -> None:
        async def handle(message: Context) -> None:
            offset = int(message.id.rpartition("@")[2])
            try:
                inbox.put_nowait((offset, message.data))
            except Exception as error:
                inbox.put_nowait((offset, Failure(type(error).__name__, str(error))))

        async def loop(messages: AsyncIterator[Any]) -> None:
            async for message in messages:
                await handle(message)

        inbox = self._inboxes[consumer] = asyncio.Queue()
        options: dict[str, Any] = {"start": "earliest", "reader_version": consumer.version}
        if consumer.is_handler:
            handler = worker(consumer.topic, subscription=consumer.subscription, **options)(handle)
            await self._stack.enter_async_context(self._client.working(handler))
        else:
            subscription = self._client.subscribe(consumer.topic, consumer.subscription, auto_ack=True, **options)
            looping = asyncio.create_task(loop(await self._stack.enter_async_context(subscription)))
            self._stack.push_async_callback(stop, looping)

    async def receive(self, consumer: Consumer, count: int) -> list[tuple[int, Any | Failure]]:
        return [await self._inboxes[consumer].get() for _ in range(count)]

    async def reset(self) -> None:
        await self._stack.aclose()
        self._inboxes.clear()


async def stop(task: asyncio.Task[None]) -> None:
    """Cancels a task and waits for it, or raises the error with which it has ended."""
    task.cancel()
    await asyncio.wait([task])
    if not task.cancelled():
        task.result()


class TypeScriptLibrary:
    """Passes each call to `handlers/schema_host.js`."""

    name = "typescript"

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        assert process.stdin and process.stdout
        self._input = process.stdin
        self._output = process.stdout

    async def publish(self, producer: Producer, value: Any) -> Failure | None:
        failure = await self._call("publish", asdict(producer), to_tagged(as_in_typescript(value)))
        return Failure(**failure) if failure else None

    async def start(self, consumer: Consumer) -> None:
        await self._call("start", asdict(consumer))

    async def receive(self, consumer: Consumer, count: int) -> list[tuple[int, Any | Failure]]:
        messages = await self._call("receive", asdict(consumer), count)
        return [(each["offset"], Failure(**each["failure"]) if "failure" in each else each["data"]) for each in messages]

    async def reset(self) -> None:
        await self._call("reset")

    async def _call(self, method: str, *arguments: Any) -> Any:
        self._input.write(json.dumps([method, *arguments]).encode() + b"\n")
        line = await self._output.readline()
        assert line, "schema_host.js has exited"
        return json.loads(line, object_hook=from_tagged)


@asynccontextmanager
async def both_libraries(broker: Broker, client: Client, home: Path) -> AsyncIterator[list[Library]]:
    package = Package("typescript", home)
    command = [package.interpreter, "schema_host.js", broker.http_url]
    process = await asyncio.create_subprocess_exec(*command, cwd=home, stdin=PIPE, stdout=PIPE, limit=LINE_BYTES_MAX)
    try:
        yield [PythonLibrary(broker.url, client), TypeScriptLibrary(process)]
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()
