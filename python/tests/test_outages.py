"""What a client logs during an outage, and what it waits for at a shutdown."""

import asyncio
import logging
from unittest import mock

from danube_tasks import Client, worker
from danube_tasks._workers import group
from support import PATIENCE_S, Case, soon


async def until(condition):
    async with asyncio.timeout(PATIENCE_S):
        while not condition():
            await asyncio.sleep(0.01)


class Outages(Case):
    async def test_an_outage_is_logged_once_and_so_is_its_end(self):
        client = await self.enterAsyncContext(Client(self.broker.url, timeout=2 * PATIENCE_S))
        task = await client.submit("jobs")
        reported = client._backend().cluster.outages.reported
        await self.broker.kill()
        with self.assertLogs("danube_tasks", logging.INFO) as logs:
            calls = asyncio.gather(*(client.get(task) for _ in range(4)))
            await until(lambda: sum(map(len, list(reported.values()))) == 4)
            await self.broker.start()
            await soon(calls)
        self.assertEqual([record.levelname for record in logs.records], ["WARNING", "INFO"])
        self.assertIn("connected again", logs.output[1])

    async def test_working_returns_a_task_and_then_waits_for_its_cleanup(self):
        started, may_end = asyncio.Event(), asyncio.Event()

        @worker("jobs")
        async def slow(ctx):
            try:
                started.set()
                await asyncio.Future()
            finally:
                await may_end.wait()

        async def work():
            async with self.client.working(slow, grace=0):
                await started.wait()
            return may_end.is_set()

        self.addCleanup(may_end.set)
        task = await self.client.submit("jobs")
        with mock.patch.object(group, "CLEANUP_S", 0):
            working = asyncio.create_task(work())
            await soon(started.wait())
            await self.until(task, "waiting")
            await asyncio.wait([working], timeout=0.2)
            may_end.set()
            self.assertTrue(await soon(working))

    async def test_a_further_cancellation_ends_the_wait_for_a_cleanup(self):
        started, may_end = asyncio.Event(), asyncio.Event()

        @worker("jobs")
        async def slow(ctx):
            try:
                started.set()
                await asyncio.Future()
            finally:
                await may_end.wait()

        self.addCleanup(may_end.set)
        task = await self.client.submit("jobs")
        # The second cancellation comes after the grace period, and within it.
        for grace, state in ((0, "waiting"), (600, "running")):
            with mock.patch.object(group, "CLEANUP_S", 0):
                started.clear()
                serving = asyncio.create_task(self.client.serve(slow, grace=grace))
                await soon(started.wait())
                serving.cancel()
                await self.until(task, state)
                with self.assertRaises(TimeoutError):
                    await soon(asyncio.wait_for(serving, 0.01))
                self.assertTrue(serving.cancelled())
                await self.until(task, "waiting")
