"""A submitter, a worker, a publisher and a subscriber, each with a client of its own. See `progress.py`.

The senders send the number in the file `round` a few times a second, and pause while that file is empty.
"""

import asyncio
import logging
import os
from collections.abc import AsyncIterator
from typing import Any

from danube_tasks import Client, worker
from observed import DIRECTORY, QUEUE, record

EVENTS = f"{QUEUE}-events"
INTERVAL_S = 0.5
TIMEOUT_S = 600


def connect() -> Client:
    return Client(os.environ["DANUBE_SERVICE_ADDR"], timeout=TIMEOUT_S)


@worker(QUEUE)
async def echo(ctx: Any) -> int:
    record("worked", round=ctx.data)
    return ctx.data


async def rounds() -> AsyncIterator[int]:
    while True:
        if text := (DIRECTORY / "round").read_text():
            yield int(text)
        else:
            record("idle", round=0)
        await asyncio.sleep(INTERVAL_S)


async def submit() -> None:
    async def await_result(task: str) -> None:
        record("finished", round=await client.result(task, timeout=TIMEOUT_S))

    async with connect() as client, asyncio.TaskGroup() as waits:
        async for number in rounds():
            task = await client.submit(QUEUE, number)
            record("submitted", round=number)
            waits.create_task(await_result(task))


async def publish() -> None:
    async with connect() as client:
        async for number in rounds():
            await client.publish(EVENTS, number)
            record("published", round=number)


async def subscribe() -> None:
    async with connect() as client, client.subscribe(EVENTS, "steady") as messages:
        async for message in messages:
            record("received", round=message.data)
            await message.ack()


async def main() -> None:
    async with connect() as client:
        await asyncio.gather(client.serve(echo), submit(), publish(), subscribe())


logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
asyncio.run(main())
