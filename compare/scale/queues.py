"""Many task queues, each with its dead-letter topic. Every tenth holds a task, and none has a worker."""

import random
from collections import defaultdict

from brokers import Broker
from danube_tasks._errors import Away
from danube_tasks._wire import SESSION

from . import usage
from .case import Case
from .cluster import LOCATED_LEN_MAX, Cluster, announce
from .rpc import CONCURRENCY, for_each, new_request, retry
from .task_queue import TaskQueue

FILLED_EVERY = 10
#: The queues that are created between two checks of the machine's memory.
WAVE_LEN = 10_000
AVAILABLE_MIB_MIN = 2_048
#: A cluster that refuses a queue for this long has reached a limit.
REFUSED_S = 60
#: The queues that must confirm a publish after an event. A publish to all would measure how fast they load.
SAMPLE_LEN = 50


class Queues(Case):
    title = "{:,} queues"
    goal = "the last queue is served"

    def __init__(self, cluster: Cluster, size: int) -> None:
        super().__init__(cluster, size)
        self.names: list[str] = []
        #: The queues that have tasks, each of which has the queue's name as its payload.
        self.filled: dict[str, TaskQueue] = {}

    async def fill(self) -> None:
        self.connection = self.cluster.connections[await self.cluster.leader()]
        try:
            while len(self.names) < self.size:
                await self.add_wave()
        except* (Away, MemoryError) as errors:
            announce(f"a limit ends the set-up: {errors.exceptions[0]}")
        self.cluster.record("set-up: queues created", len(self.names))

    async def add_wave(self) -> None:
        if usage.available_mib() < AVAILABLE_MIB_MIN:
            raise MemoryError(f"the machine has less than {AVAILABLE_MIB_MIN:,} MiB of memory left")
        names = [f"/default/q{number}" for number in range(len(self.names), min(len(self.names) + WAVE_LEN, self.size))]
        # A stream creates one queue at a time.
        await for_each((names[first::CONCURRENCY] for first in range(CONCURRENCY)), self.create)
        await for_each(names[::FILLED_EVERY], self.publish)
        self.names += names
        announce(f"{len(self.names):,} queues, {max(map(usage.resident_mib, self.cluster.brokers)):,.0f} MiB")

    async def create(self, names: list[str]) -> None:
        pending = dict(enumerate(names))

        async def attempt() -> None:
            frame = new_request(SESSION)
            for index, name in pending.items():
                frame.open_producers.add(
                    producer=index, topic=name, producer_name="creator", task_queue=True, locate="LOCATE_IF_NEEDED"
                )
            response = await self.connection.exchange(frame)
            for answer in [*response.producers_opened, *response.located]:
                del pending[answer.producer]
            if pending:
                raise Away(response.refusals[0].reason)

        await retry(attempt, REFUSED_S)

    async def publish(self, name: str) -> None:
        await self.filled.setdefault(name, TaskQueue(name)).publish(self.connection, [name.encode()])

    async def placement(self) -> dict[Broker, list[str]]:
        """Also fails if a queue is missing."""
        by_url = defaultdict(list)
        for first in range(0, len(self.names), LOCATED_LEN_MAX):
            names = self.names[first : first + LOCATED_LEN_MAX]
            for name, url in zip(names, await self.connection.locate(names), strict=True):
                by_url[url or (await self.cluster.owner(self.connection, name)).url].append(name)
        return {self.cluster.at(url): names for url, names in by_url.items()}

    async def serve(self, queues: list[str], last_moved: str) -> None:
        await for_each({last_moved, *random.sample(queues, min(SAMPLE_LEN, len(queues)))}, self.publish)

    async def verify(self, queues: list[str]) -> None:
        await for_each(self.filled.keys() & queues, self.verify_tasks)

    async def verify_tasks(self, name: str) -> None:
        expected = [name.encode()] * (self.filled[name].next_sequence - 1)
        found = [stored.message.payload async for stored in self.filled[name].read(self.connection)]
        assert found == expected, f"{name} has {found} instead of {expected}"
