"""The discovery calls that a client with a session makes for its first message to a topic."""

from collections.abc import Awaitable
from unittest.mock import patch

from danube_tasks._cluster import Cluster
from support import JOBS, PATIENCE_S, Case, soon


class Opening(Case):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.enterContext(patch("danube_tasks._producer.LOOKUP_S", PATIENCE_S))
        await self.client.publish("/default/first", b"m")

    async def discovery_calls(self, sending: Awaitable[object]) -> list[str]:
        with patch.object(Cluster, "call", autospec=True, side_effect=Cluster.call) as spy:
            await soon(sending)
        return [call.args[1] for call in spy.call_args_list if "Discovery" in call.args[1]]

    async def test_a_message_needs_no_lookup(self) -> None:
        await self.broker.ctl("topics", "create", "/default/existing")
        for topic in ("/default/existing", "/default/new"):
            self.assertEqual(await self.discovery_calls(self.client.publish(topic, b"m")), [])

    async def test_a_task_only_checks_that_its_queue_exists(self) -> None:
        await self.queue("")
        self.assertEqual(await self.discovery_calls(self.client.submit(JOBS)), ["/danube.Discovery/TopicPartitions"])

    async def test_a_partitioned_topic_is_looked_up(self) -> None:
        await self.broker.ctl("topics", "create", JOBS, "--intent", "event_stream", "--partitions", "2")
        ids = [await self.client.publish(JOBS, b"m") for _ in range(2)]
        self.assertEqual(ids, [f"{JOBS}-part-0@0", f"{JOBS}-part-1@0"])
