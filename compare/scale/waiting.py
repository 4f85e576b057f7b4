"""One queue whose many tasks wait: for a signal after a step, or for their delivery time."""

import random
import time
from typing import Any

from danube_tasks._errors import Away

from .cluster import Cluster, announce
from .one_queue import OneQueue
from .rpc import QUEUES, TASKS, for_each, new_request, retry
from .task_queue import BATCH_LEN, settle

PAYLOAD = b"w" * 64
STEP_LEN = 32
DELAY_S = 30 * 24 * 3600
#: A broker that refuses steps for this long has reached a limit.
REFUSED_S = 10
#: The tasks whose steps are read after an event, and those that are resumed. All are counted.
SAMPLE_LEN = 500
RESUMED_LEN = 5
SETTLE = f"{QUEUES}/Settle"


class Dormant(OneQueue):
    goal = "a new task has run"

    async def serve(self, queues: list[str], last_moved: str) -> None:
        await self.run_new_task()

    async def run_new_task(self) -> None:
        (offset,) = await self.queue.publish(self.connection, [PAYLOAD])
        await self.run_task(offset)

    async def run_task(self, offset: int) -> None:
        (leased,) = await self.queue.pull(self.connection)
        assert leased.id.offset == offset, f"task {leased.id.offset} was delivered, but only {offset} is ready"
        assert leased.message.payload == PAYLOAD
        await settle(self.connection, leased, ack={})


class Delayed(Dormant):
    title = "{:,} delayed tasks"

    async def fill(self) -> None:
        await self.create()
        await self.run_new_task()
        for first in range(0, self.size, BATCH_LEN):
            attributes = {"x-danube-deliver-at-ms": str(int(1000 * (time.time() + DELAY_S)))}
            await self.queue.publish(self.connection, [PAYLOAD] * min(BATCH_LEN, self.size - first), attributes=attributes)
        await self.run_new_task()

    async def verify(self, queues: list[str]) -> None:
        depth = await self.queue.depth(self.connection)
        assert depth.delayed == self.size and not depth.ready, f"{self.size} tasks are delayed, but the depth is {depth}"


class Waiting(Dormant):
    title = "{:,} tasks that wait after a step"

    def __init__(self, cluster: Cluster, size: int) -> None:
        super().__init__(cluster, size)
        self.parked: list[int] = []

    async def fill(self) -> None:
        await self.create()
        while count := min(BATCH_LEN, self.size - len(self.parked)):
            await self.queue.publish(self.connection, [PAYLOAD] * count)
            leases: list[Any] = []
            while len(leases) < count:
                leases += await self.queue.pull(self.connection, count - len(leases))
            try:
                await self.park(leases)
                self.parked += (leased.id.offset for leased in leases)
            except Away as refusal:
                announce(f"a limit ends the set-up: {refusal}")
                await self.finish_refused(leases)
                break
        self.cluster.record("set-up: tasks accepted", len(self.parked))
        await self.run_new_task()

    async def park(self, leases: list[Any]) -> None:
        """Records a step for each task, and lets it wait as `ctx.wait("go")` does."""
        park = {"reason": 'waiting for signal "go"', "wait": {"seen": 1}}
        template = new_request(SETTLE, settlements=[{"record": {"name": "prepare"}}, {"park": park}])
        recording, parking = template.settlements
        request = new_request(SETTLE)
        for leased in leases:
            recording.receipt = parking.receipt = leased.receipt
            recording.record.value = leased.id.offset.to_bytes(STEP_LEN)
            request.MergeFrom(template)

        async def attempt() -> None:
            for refusal in (await self.connection.send(SETTLE, request, retry_s=0)).refusals.values():
                raise Away(refusal.message)

        await retry(attempt, REFUSED_S)

    async def finish_refused(self, leases: list[Any]) -> None:
        """Acknowledges the tasks that could not park. The leases of the others are stale."""
        response = await self.connection.call(SETTLE, settlements=[{"receipt": leased.receipt, "ack": {}} for leased in leases])
        self.parked += (leased.id.offset for leased, outcome in zip(leases, response.outcomes, strict=True) if outcome.is_stale)

    async def verify(self, queues: list[str]) -> None:
        depth = await self.queue.depth(self.connection)
        assert depth.parked == len(self.parked) and not depth.ready, f"{len(self.parked)} tasks wait, but the depth is {depth}"
        sample = random.sample(self.parked, min(SAMPLE_LEN, len(self.parked)))
        await for_each(sample, self.verify_step)
        for offset in sample[:RESUMED_LEN]:
            await self.connection.call(f"{TASKS}/SignalTask", task=f"{self.queue.name}@{offset}", name="go")
            await self.run_task(offset)
            self.parked.remove(offset)

    async def verify_step(self, offset: int) -> None:
        steps = await self.queue.steps(self.connection, offset)
        assert steps == [offset.to_bytes(STEP_LEN)], f"the step of task {offset} is lost"
