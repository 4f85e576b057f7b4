"""A running client follows a queue that is deleted and created again with other partitions."""

import asyncio
from typing import Any
from unittest.mock import patch

from danube_tasks import Client, Refused
from danube_tasks._session import Session
from support import JOBS, Case, soon


class Layouts(Case):
    async def create(self, partitions: int) -> None:
        await self.broker.ctl("topics", "create", JOBS, "--intent", "task_queue", "--partitions", str(partitions))

    async def recreate(self, partitions: int) -> None:
        await self.broker.ctl("topics", "delete", JOBS, "--yes")
        await self.create(partitions)

    async def open_producers(self, partitions: int) -> None:
        await self.create(partitions)
        for _ in range(partitions or 1):
            await self.client.submit(JOBS, "old")

    async def assert_follows(self, before: int, after: int) -> None:
        await self.open_producers(before)
        await self.recreate(after)
        keys = [f"key{number % 6}" for number in range(60)]
        submits = []
        for number, key in enumerate(keys):
            submits.append(asyncio.ensure_future(self.client.submit(JOBS, number, key=key)))
            # Some messages are refused, some wait behind those, and some arrive during the lookup.
            await asyncio.sleep(0.002)
        ids = await soon(asyncio.gather(*submits))

        offsets: dict[tuple[str, str], list[int]] = {}
        for key, task in zip(keys, ids, strict=True):
            partition, _, offset = task.partition("@")
            offsets.setdefault((key, partition), []).append(int(offset))
        for stored in offsets.values():
            self.assertEqual(stored, sorted(stored))
        puppet = await self.puppet()
        self.assertCountEqual(await puppet.take(len(keys)), range(len(keys)))
        async with Client(self.broker.url) as fresh:
            for key in set(keys):
                tasks = [await client.submit(JOBS, key=key) for client in (self.client, fresh)]
                self.assertEqual(tasks[0].partition("@")[0], tasks[1].partition("@")[0])

    async def test_plain_to_partitioned(self) -> None:
        await self.assert_follows(0, 2)

    async def test_partitioned_to_plain(self) -> None:
        await self.assert_follows(2, 0)

    async def test_fewer_partitions(self) -> None:
        await self.assert_follows(3, 2)

    async def test_a_stream_that_ended_earlier_causes_no_error(self) -> None:
        await self.open_producers(0)
        await self.crash()
        await self.recreate(2)
        self.assertIn("-part-", await soon(self.client.submit(JOBS)))

    async def test_the_error_stands_if_the_layout_is_the_same(self) -> None:
        await self.create(2)
        for _ in range(2):
            with self.assertRaisesRegex(Refused, "has 2 partitions"):
                await soon(self.client.submit(f"{JOBS}-part-2"))

    async def test_a_message_that_may_be_stored_is_not_routed_again(self) -> None:
        await self.open_producers(0)
        loop, acked = asyncio.get_running_loop(), asyncio.Event()
        sessions: list[Session] = []

        def lose_ack(session: Session, *_: Any) -> None:
            sessions.append(session)
            loop.call_soon_threadsafe(acked.set)

        with patch.object(Session, "_tell", lose_ack):
            in_doubt = asyncio.ensure_future(self.client.submit(JOBS, "in doubt"))
            await soon(acked.wait())
        waiting = asyncio.ensure_future(self.client.submit(JOBS, "waiting"))
        await self.recreate(2)
        self.client._backend().io.post(sessions[0].cancel)
        with self.assertRaises(Refused):
            await soon(in_doubt)
        self.assertEqual(await soon(waiting), f"{JOBS}-part-0@0")
        self.assertEqual(await self.client.submit(JOBS), f"{JOBS}-part-1@0")
