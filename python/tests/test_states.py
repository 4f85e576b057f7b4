"""Which subscription speaks for a task, and the state of a task that no subscription will get."""

import asyncio
from typing import Any
from unittest import mock

from danube_tasks import TaskFailed
from support import PATIENCE_S, Case, done, soon


class Subscriptions(Case):
    async def discard_type(self, task: str, subscription: str = "") -> str:
        with self.assertRaises(TaskFailed) as failed:
            await self.client.result(task, timeout=PATIENCE_S, subscription=subscription)
        self.assertEqual(failed.exception.state, "discarded")
        return failed.exception.type

    async def test_results_and_states_follow_the_subscriptions(self) -> None:
        await asyncio.gather(self.stray_consumer(), self.deleted_subscription(), self.key_filter(), self.early_purge())

    async def stray_consumer(self) -> None:
        taken = await self.client.submit("stray")
        async with self.client.subscribe("stray", "my-service") as messages:
            await (await soon(anext(aiter(messages)))).ack()
        puppet = await self.puppet(topic="stray")
        task = await self.client.submit("stray")
        waiting = asyncio.create_task(self.client.result(task, timeout=PATIENCE_S))
        (await puppet.next()).then(done)
        self.assertEqual(await waiting, "done")
        self.assertEqual([(await self.client.get(one)).subscription for one in (taken, task)], ["workers", "workers"])
        self.assertIsNone(await self.client.result(taken, timeout=PATIENCE_S, subscription="my-service"))
        self.assertEqual(await self.discard_type(taken), "NotSubscribed")

    async def deleted_subscription(self) -> None:
        puppet = await self.puppet(topic="deleted")
        ran = await self.client.submit("deleted")
        (await puppet.next()).then(done)
        await self.until(ran, "done")
        left = await self.client.submit("deleted", delay="1h")
        await self.broker.ctl("topics", "unsubscribe", "deleted", "-s", "workers", "--yes")
        self.assertEqual(await self.discard_type(left), "NotSubscribed")
        self.assertEqual(await self.client.result(ran, timeout=0), "done")

    async def key_filter(self) -> None:
        task = await self.client.submit("filtered", key="eu-1")
        await self.client.submit("filtered", key="us-1")
        consumer: tuple[str, ...] = ("--subscription", "workers", "--subscription-type", "key-shared", "--key-filter", "us-*")
        # Only a subscription of upstream clients skips a key.
        consumer += ("--wire", "compatible")
        await soon(self.broker.ctl("consume", "--topic", "/default/filtered", *consumer, "--count", "1"))
        self.assertEqual(await self.discard_type(task), "Unmatched")

    async def early_purge(self) -> None:
        task = await self.client.submit("unattended")
        await self.broker.ctl("topics", "purge", "unattended", "--yes")
        self.assertEqual(await self.discard_type(task), "Purged")


class Doubts(Case):
    async def test_get_warns_of_a_state_that_the_broker_doubts(self) -> None:
        task = await self.client.submit("doubted")
        call = self.client._call

        async def with_gap(method: str, **fields: Any) -> Any:
            found = await call(method, **fields)
            found.gaps.append("it may have failed over")
            return found

        with mock.patch.object(self.client, "_call", with_gap), self.assertLogs("danube_tasks", "WARNING") as logs:
            self.assertEqual((await self.client.get(task)).state, "waiting")
        self.assertIn("it may have failed over", logs.output[0])

    async def test_cancel_reaches_a_task_whose_broker_did_not_respond_to_the_search(self) -> None:
        task = await self.client.submit("unfound")
        call = self.client._call

        async def with_gap(method: str, **fields: Any) -> Any:
            response = await call(method, **fields)
            return type(response)(gaps=["a broker did not respond"]) if method == "ListTasks" else response

        with mock.patch.object(self.client, "_call", with_gap):
            await self.client.cancel(task)
        self.assertEqual((await self.client.get(task)).state, "cancelled")
