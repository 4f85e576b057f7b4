"""Events on a Redis stream. Its client has no handlers, and no ack that does not wait."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from redis.asyncio import Redis

from .system import EVENT, WINDOW, Topic


@asynccontextmanager
async def open_topic(url: str, name: str) -> AsyncIterator[Topic]:
    async def confirmed_loop(count: int) -> None:
        await client.xgroup_create(name, "confirmed", "0")
        while count:
            [(_, entries)] = await client.xreadgroup("confirmed", "reader", {name: ">"}, count=min(count, WINDOW))
            for entry, fields in entries:
                assert json.loads(fields[b"data"]) == EVENT
                await client.xack(name, "confirmed", entry)
                count -= 1

    async with Redis.from_url(url, max_connections=2 * WINDOW) as client:
        yield Topic(lambda: client.xadd(name, {"data": json.dumps(EVENT)}), confirmed_loop)
