"""Redis Streams with `appendfsync always`. Readers get server-sent events from `relay.mjs`."""

import asyncio
import json
import sys
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

from aiohttp import ClientSession
from redis.asyncio import Redis

from .calls import Application, application, in_background, serve
from .processes import HOST, free_port, listening, process, program
from .reader import Reader
from .work import Job, batched


class Pipeline:
    """Sends the writes of all tasks that are waiting in one round trip, as a Danube worker does."""

    def __init__(self, redis: Redis) -> None:
        self._commands = redis.pipeline(transaction=False)
        self._redis, self._stored, self._has_commands = redis, asyncio.Event(), asyncio.Event()

    async def add(self, stream: str, tokens: list[str]) -> None:
        self._commands.xadd(stream, {"chunks": json.dumps(tokens)})
        self._has_commands.set()
        await self._stored.wait()

    async def run(self) -> None:
        while await self._has_commands.wait():
            self._has_commands.clear()
            commands, stored = self._commands, self._stored
            self._commands, self._stored = self._redis.pipeline(transaction=False), asyncio.Event()
            await commands.execute()
            stored.set()


async def main(port: int, url: str) -> None:
    pipeline = Pipeline(Redis.from_url(url, socket_timeout=None))

    async def produce(stream: str, job: Job) -> None:
        await batched(job, partial(pipeline.add, stream))

    await asyncio.gather(pipeline.run(), serve(port, in_background(produce)))


class RedisStreams(Application):
    def __init__(self, http: ClientSession, port: int, relay: str) -> None:
        super().__init__(http, port)
        self._relay = relay

    async def read(self, stream: str, reader: Reader, is_live: bool) -> None:
        await reader.get(f"{self._relay}/{stream}")


@asynccontextmanager
async def running() -> AsyncIterator[RedisStreams]:
    server, node, port, relay = program("redis-server"), program("node"), free_port(), free_port()
    durability = ("--appendonly", "yes", "--appendfsync", "always", "--save", "")
    with (
        tempfile.TemporaryDirectory() as home,
        process(server, "--bind", HOST, "--port", str(port), "--tcp-backlog", "4096", "--dir", home, *durability),
        process(node, str(Path(__file__).with_name("relay.mjs")), str(relay), str(port)),
    ):
        await listening(port)
        await listening(relay)
        async with application(__name__, f"redis://{HOST}:{port}") as (http, worker):
            yield RedisStreams(http, worker, f"http://{HOST}:{relay}")


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1]), sys.argv[2]))
