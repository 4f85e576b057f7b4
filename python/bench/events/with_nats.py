"""Events on a stream of NATS JetStream."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial

import nats
from nats.aio.msg import Msg

from .system import EVENT, WINDOW, Topic


@asynccontextmanager
async def open_topic(url: str, name: str) -> AsyncIterator[Topic]:
    async def loop(durable: str, ack: Callable[[Msg], Awaitable[object]], count: int) -> None:
        subscription = await stream.pull_subscribe(name, durable)
        while count:
            for message in await subscription.fetch(min(count, WINDOW)):
                assert json.loads(message.data) == EVENT
                await ack(message)
                count -= 1
        await connection.flush()

    async def handler(count: int) -> None:
        finished = asyncio.Event()

        async def handle(message: Msg) -> None:
            nonlocal count
            assert json.loads(message.data) == EVENT
            count -= 1
            if not count:
                finished.set()

        await stream.subscribe(name, durable="handler", cb=handle)
        await finished.wait()
        await connection.flush()

    connection = await nats.connect(url)
    try:
        stream = connection.jetstream()
        await stream.add_stream(name=name, subjects=[name])
        yield Topic(
            lambda: stream.publish(name, json.dumps(EVENT).encode()),
            partial(loop, "confirmed", Msg.ack_sync),
            partial(loop, "plain", Msg.ack),
            handler,
        )
    finally:
        await connection.close()
