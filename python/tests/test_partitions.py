"""Running clients follow a topic that gains partitions."""

import asyncio

from danube_tasks import Client, Refused
from support import JOBS, PATIENCE_S, Case


class Growth(Case):
    async def test_a_client_that_has_not_seen_added_partitions_stores_a_key_in_its_new_one(self) -> None:
        await self.broker.ctl("topics", "create", JOBS, "--intent", "task_queue", "--partitions", "2")
        await self.client.submit(JOBS)
        await self.broker.ctl("topics", "configure", JOBS, "--partitions", "3")
        keys = [f"k{number % 12}" for number in range(120)]
        ids = await asyncio.gather(*(self.client.submit(JOBS, key=key) for key in keys))
        async with Client(self.broker.url) as late:
            for key in keys[:12]:
                own = [task for task, other in zip(ids, keys, strict=True) if other == key]
                own.append(await late.submit(JOBS, key=key))
                partitions, _, offsets = zip(*(task.partition("@") for task in own), strict=True)
                self.assertEqual(len(set(partitions)), 1, key)
                self.assertEqual(list(offsets), sorted(offsets, key=int), key)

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


class Offsets(Case):
    async def test_a_start_offset_needs_the_name_of_its_partition(self) -> None:
        await self.broker.ctl("topics", "create", JOBS, "--intent", "event_stream", "--partitions", "2")
        for number in range(2):
            await self.client.publish(f"{JOBS}-part-1", number)
        for topic in (JOBS, "/default/*"):
            with self.assertRaisesRegex(Refused, "each with its own offsets"):
                async with self.client.subscribe(topic, "reader", start=1):
                    pass
        async with self.client.subscribe(f"{JOBS}-part-1", "reader", start=1) as messages:
            self.assertEqual((await anext(aiter(messages))).data, 1)
