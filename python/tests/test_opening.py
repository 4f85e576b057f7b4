"""The lookup and create calls that a client makes for its first message to a topic."""

import asyncio
import os
from unittest.mock import patch

from danube_tasks import Client, Refused
from danube_tasks._transport.grpc import Channel
from danube_tasks.testing import local_broker
from support import JOBS, PATIENCE_S, Case, soon


class Counted(Case):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.enterContext(patch("danube_tasks._cluster.LOOKUP_S", PATIENCE_S))
        self.enterContext(patch("danube_tasks._messaging.publisher.GROWTH_CHECK_S", PATIENCE_S))
        self.spy = self.enterContext(patch.object(Channel, "open", autospec=True, side_effect=Channel.open))

    def calls(self) -> list[str]:
        """Returns the RPCs made so far, apart from those for schemas."""
        return [call.args[1].rsplit("/")[-1] for call in self.spy.call_args_list if "Schema" not in call.args[1]]


class Opening(Counted):
    async def test_a_message_needs_no_lookup(self) -> None:
        await self.broker.ctl("topics", "create", "/default/existing")
        await soon(asyncio.gather(*(self.client.publish(topic, b"m") for topic in ("existing", "new"))))
        self.assertEqual(self.calls(), ["Session"])

    async def test_a_task_creates_its_queue_with_the_open_request(self) -> None:
        await soon(self.client.submit(JOBS))
        self.assertEqual(self.calls(), ["Session"])
        self.assertIn("task_queue", await self.broker.ctl("topics", "describe", JOBS))

    async def test_a_partitioned_topic_needs_no_lookup_and_no_second_stream(self) -> None:
        await self.broker.ctl("topics", "create", JOBS, "--intent", "event_stream", "--partitions", "2")
        client = await self.enterAsyncContext(Client(self.broker.url.replace("127.0.0.1", "localhost")))
        ids = [await client.publish(JOBS, b"m") for _ in range(2)]
        self.assertEqual(ids, [f"{JOBS}-part-0@0", f"{JOBS}-part-1@0"])
        self.assertEqual(self.calls(), ["Session"])

    async def test_a_rejected_message_creates_no_topic(self) -> None:
        with self.assertRaises(Refused):
            await self.client.publish(JOBS, bytes(5 << 20))
        self.assertNotIn(JOBS, await self.broker.ctl("topics", "list"))


class InCluster(Counted):
    async def connect(self) -> None:
        seeds = [f"127.{1 + os.getpid() % 250}.{os.getpid() // 250 % 250}.{n}:7653" for n in (1, 2, 3)]
        starting = (local_broker("--raft-addr", seed, "--seed-nodes", ",".join(seeds)) for seed in seeds)
        self.brokers = await soon(asyncio.gather(*map(self.enterAsyncContext, starting)))

    async def test_remote_and_new_topics_need_no_lookup(self) -> None:
        await self.brokers[0].ctl("topics", "create", JOBS, "--intent", "task_queue", "--partitions", "3")
        for index, broker in enumerate(self.brokers):
            async with Client(broker.url) as client:
                ids = [await soon(client.submit(JOBS)) for _ in range(3)]
                self.assertEqual(ids, [f"{JOBS}-part-{part}@{index}" for part in range(3)])
                for topic in ("shared", f"new{index}"):
                    await soon(client.submit(topic))
        self.assertEqual(set(self.calls()), {"Session"})
