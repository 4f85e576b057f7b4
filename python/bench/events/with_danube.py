"""Events on an `event_stream` of Danube."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from brokers import Broker
from danube_tasks import Client, Context, worker

from .system import EVENT, WINDOW, Topic


@asynccontextmanager
async def open_topic(broker: Broker, name: str) -> AsyncIterator[Topic]:
    broker.ctl("topics", "create", name, "--intent", "event_stream")

    async def confirmed_loop(count: int) -> None:
        async with client.subscribe(name, "confirmed", start="earliest", prefetch=WINDOW) as events:
            for _ in range(count):
                event = await events.receive()
                assert event.data == EVENT
                await event.ack()

    async def unconfirmed_loop(count: int) -> None:
        async with client.subscribe(name, "automatic", start="earliest", prefetch=WINDOW, auto_ack=True) as events:
            for _ in range(count):
                event = await events.receive()
                assert event.data == EVENT
            await event.ack()

    async def handler(count: int) -> None:
        finished = asyncio.Event()

        @worker(name, subscription="handler", start="earliest", concurrency=WINDOW)
        async def handle(ctx: Context[Any]) -> None:
            nonlocal count
            assert ctx.data == EVENT
            count -= 1
            if not count:
                finished.set()

        async with client.working(handle):
            await finished.wait()

    async with Client(broker.url) as client:
        yield Topic(lambda: client.publish(name, EVENT), confirmed_loop, unconfirmed_loop, handler)
