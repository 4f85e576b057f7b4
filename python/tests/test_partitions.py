"""Running clients follow a topic that gains partitions."""

import asyncio

from danube_tasks import Client
from support import JOBS, PATIENCE_S, Case


class Growth(Case):
    async def test_a_running_worker_and_submitter_use_added_partitions(self) -> None:
        await self.broker.ctl("topics", "create", JOBS, "--intent", "task_queue", "--partitions", "2")
        puppet = await self.puppet()
        await self.client.submit(JOBS, 0)
        await self.broker.ctl("topics", "configure", JOBS, "--partitions", "4")
        async with Client(self.broker.url) as late:
            for number in range(1, 5):
                await late.submit(JOBS, number)
        self.assertCountEqual(await puppet.take(5), range(5))
        async with asyncio.timeout(PATIENCE_S):
            while not (await self.client.submit(JOBS)).startswith(f"{JOBS}-part-3@"):
                await asyncio.sleep(0.01)
