"""One queue with a large backlog, from which a worker runs durable tasks during the event."""

import asyncio
import random
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from .cluster import Cluster, Event
from .one_queue import OneQueue
from .rpc import POLL_S, TASKS, for_each
from .task_queue import settle

PAYLOAD_LEN = 10_000
TASKS_PER_MB = 1_000_000 // PAYLOAD_LEN
NUMBER_LEN = 8
#: The payloads are cut from this, so that they cost little and do not compress.
NOISE_PAYLOADS = 1_000
NOISE = random.Random(0).randbytes(NOISE_PAYLOADS * PAYLOAD_LEN)


def payload(number: int) -> bytes:
    start = number % NOISE_PAYLOADS * PAYLOAD_LEN
    return number.to_bytes(NUMBER_LEN) + NOISE[start + NUMBER_LEN : start + PAYLOAD_LEN]


class Backlog(OneQueue):
    title = "A backlog of {:,} MB"
    goal = "a task has finished at the next owner"

    def __init__(self, cluster: Cluster, size: int) -> None:
        super().__init__(cluster, size)
        #: The number of each task's payload, by offset.
        self.numbers: dict[int, int] = {}
        self.finished: set[int] = set()

    async def fill(self) -> None:
        await self.create()
        for _ in range(self.size):
            await self.publish(TASKS_PER_MB)
        # Creates the subscription, and the topics for steps and results.
        await self.run_task()

    async def publish(self, count: int) -> None:
        numbers = range(len(self.numbers), len(self.numbers) + count)
        offsets = await self.queue.publish(self.connection, map(payload, numbers))
        self.numbers.update(zip(offsets, numbers, strict=True))

    async def run_task(self) -> None:
        (leased,) = await self.queue.pull(self.connection)
        offset = leased.id.offset
        assert offset not in self.finished, f"task {offset} was delivered after its ack"
        assert leased.message.payload == payload(self.numbers[offset])
        value = offset.to_bytes(NUMBER_LEN)
        await settle(self.connection, leased, record={"name": "work", "value": value})
        await settle(self.connection, leased, ack={"result": {"payload": value}})
        self.finished.add(offset)

    async def work(self, stopping: asyncio.Event) -> float:
        """Publishes one task and runs one, again and again. Returns the longest time that such a pair has taken."""
        longest_s = 0.0
        while not stopping.is_set():
            began = time.monotonic()
            await self.publish(1)
            await self.run_task()
            longest_s = max(longest_s, time.monotonic() - began)
            await asyncio.sleep(POLL_S)
        return longest_s

    @asynccontextmanager
    async def working(self, event: Event) -> AsyncIterator[None]:
        stopping = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            longest_s = group.create_task(self.work(stopping))
            yield
            stopping.set()
        self.cluster.record(f"{event}: longest time in which a task could not finish", longest_s.result(), " s")

    async def serve(self, queues: list[str], last_moved: str) -> None:
        await self.run_task()

    async def verify(self, queues: list[str]) -> None:
        await self.connect_to_owner()
        missing = self.numbers.keys() - self.finished
        depth = await self.queue.depth(self.connection)
        # A task is running if the response to its pull was lost.
        assert depth.ready + depth.running == len(missing), f"{len(missing)} tasks are unfinished, but the depth is {depth}"
        async for stored in self.queue.read(self.connection):
            assert stored.message.payload == payload(self.numbers[stored.offset]), f"task {stored.offset} has changed"
            missing.discard(stored.offset)
        assert not missing, f"{len(missing)} tasks are lost, from offset {min(missing)}"
        await for_each(self.finished, self.verify_finished)

    async def verify_finished(self, offset: int) -> None:
        value = offset.to_bytes(NUMBER_LEN)
        (task,) = (await self.connection.call(f"{TASKS}/GetResults", topic=self.queue.name, offsets=[offset])).tasks
        assert task.state == "done" and task.result.payload == value, f"a result is lost: {task}"
        assert await self.queue.steps(self.connection, offset) == [value], f"the step of task {offset} is lost"
