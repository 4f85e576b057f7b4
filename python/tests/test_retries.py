"""Idempotency keys, and retries that continue their task."""

import asyncio
import json
import shutil
from functools import partial
from typing import Any
from urllib.request import urlopen

from danube_tasks import Client, DanubeError, TaskFailed
from danube_tasks.testing import TestContext, local_broker
from support import JOBS, PATIENCE_S, Case, Puppet, done, fail, soon

KEY = "x-original-idempotency-key"


class RetryCase(Case):
    async def die(self, ctx: Any) -> None:
        ctx.then(fail)
        await self.until(ctx.id, "dead_lettered")

    async def retry(self, puppet: Puppet, task: str) -> Any:
        retried = json.loads(await self.broker.ctl("tasks", "retry", task, "--output", "json"))
        ctx = await puppet.next()
        self.assertEqual(retried["new_task"], ctx.id)
        return ctx

    async def http(self, path: str, **body: Any) -> Any:
        def call() -> Any:
            data = json.dumps(body).encode() if body else None
            with urlopen(f"{self.broker.console_url}/v1{path}", data, PATIENCE_S) as response:
                return json.load(response)

        return await asyncio.to_thread(call)


class Keys(RetryCase):
    async def test_a_key_lasts_through_attempts_and_protocols_and_cannot_be_passed_on(self) -> None:
        await self.queue("max_redelivery_count: 1")
        task = await self.client.submit("jobs", "pay", attributes={KEY: "forged"})
        [pulled] = (await self.http(f"/topics{JOBS}:pull", subscription="workers", wait_ms=30_000))["messages"]
        key = pulled["idempotency_key"]
        self.assertRegex(key, "^[0-9a-f]{32}$")
        await self.http("/settle", nack=[{"receipt": pulled["receipt"]}])
        await self.crash()
        puppet = await self.puppet()
        second = await puppet.next()
        self.assertEqual((second.attempt, second.idempotency_key), (2, key))
        await self.die(second)

        retry = await self.retry(puppet, task)
        self.assertEqual(retry.idempotency_key, key)
        await retry.submit("jobs", "pay", attributes=dict(retry.attributes))
        retry.then(done)
        child = await puppet.next()
        self.assertEqual((await self.client.get(child.id)).retry_of, "")
        handler = await (await self.puppet(topic="jobs-dlq", subscription="handlers")).next()
        self.assertEqual(len({key, child.idempotency_key, handler.idempotency_key}), 3)

    async def test_the_same_id_has_another_key_in_a_copy_of_the_broker(self) -> None:
        await self.client.submit("jobs", "in both")
        twin = await self.enterAsyncContext(local_broker())
        await asyncio.gather(self.broker.kill(), twin.kill())
        shutil.rmtree(twin.data_dir)
        shutil.copytree(self.broker.data_dir, twin.data_dir)
        await asyncio.gather(self.broker.start(), twin.start())
        keys = []
        for client in self.client, await self.enterAsyncContext(Client(twin.url)):
            await client.submit("jobs", "in one")
            puppet = await self.puppet(client, concurrency=2)
            keys.append({ctx.data: ctx.idempotency_key for ctx in (await puppet.next(), await puppet.next())})
        self.assertEqual(keys[0]["in both"], keys[1]["in both"])
        self.assertNotEqual(keys[0]["in one"], keys[1]["in one"])

        self.assertNotEqual(TestContext(id="jobs@1").idempotency_key, TestContext(id="jobs@2").idempotency_key)
        self.assertEqual(TestContext(idempotency_key="k").idempotency_key, "k")


class Retries(RetryCase):
    async def test_a_chain_of_retries_continues_the_task_and_gives_its_result(self) -> None:
        await self.queue("max_redelivery_count: 0", "partitions: 3")
        puppet = await self.puppet()
        task = await self.client.submit("jobs", "refund", expires="1h")
        first = await puppet.next()
        first.then(partial(first.park, "pay?", checkpoint=1))
        await self.until(task, "parked")
        await self.client.resume(task, "yes")
        await self.die(await puppet.next())

        second = await self.retry(puppet, task)
        self.assertEqual((second.checkpoint, second.answer, second.root, second.attempt), (1, "yes", task, 1))
        self.assertNotIn("x-danube-expires-at-ms", second.attributes)
        with self.assertRaises(TimeoutError):
            await self.client.result(task, timeout=0)
        await second.progress(checkpoint=2)
        await self.die(second)
        with self.assertRaises(TaskFailed):
            await self.client.result(task, timeout=0)

        await self.broker.ctl("topics", "replay-dlq", "jobs", "--to", "jobs")
        third = await puppet.next()
        self.assertEqual((third.checkpoint, third.answer, third.root), (2, "yes", task))
        self.assertEqual(third.idempotency_key, first.idempotency_key)
        chain = [task, second.id, third.id]
        results = asyncio.gather(*map(self.client.result, chain))
        third.then(done)
        self.assertEqual(await soon(results), ["done"] * 3)
        tree = json.loads(await self.broker.ctl("tasks", "tree", third.id, "--output", "json"))
        self.assertCountEqual([found["id"] for found in tree["tasks"]], chain)

        await self.crash()
        found = [await self.client.get(id) for id in chain]
        self.assertEqual([info.state for info in found], ["dead_lettered", "dead_lettered", "done"])
        self.assertEqual([info.retried_as for info in found], [second.id, third.id, ""])
        self.assertEqual([info.retry_of for info in found], ["", task, second.id])
        self.assertEqual(found[0].error.message, "no paper")
        self.assertEqual((await self.http(f"/tasks{task}"))["retried_as"], second.id)
        followed = await self.http(f"/tasks{task}?wait_ms=30000")
        self.assertEqual((followed["id"], followed["state"], followed["retried_as"]), (task, "done", third.id))

    async def test_only_the_subscription_that_failed_gets_the_checkpoint(self) -> None:
        await self.queue("max_redelivery_count: 0")
        await self.broker.ctl("topics", "create-subscription", "jobs", "--subscription", "audit")
        puppet = await self.puppet()
        task = await self.client.submit("jobs", "refund")
        first = await puppet.next()
        await first.progress(checkpoint="half")
        first.then(fail)
        with self.assertRaises(TaskFailed):
            await soon(self.client.result(task, subscription="workers"))
        await self.client.retry(task, only_failed_subscription=False)
        self.assertEqual((await puppet.next()).checkpoint, "half")
        pulled = await self.http(f"/topics{JOBS}:pull", subscription="audit", max=2, wait_ms=30_000)
        self.assertEqual([message.get("checkpoint") for message in pulled["messages"]], [None, None])

    async def test_either_id_cancels_a_retry_with_the_children_of_both_but_no_sibling(self) -> None:
        await self.queue("max_redelivery_count: 0")
        puppet = await self.puppet()
        for tree in {}, {"root": "run"}:
            for cancelled in "old", "new":
                with self.subTest(tree=tree, cancelled=cancelled):
                    task = await self.client.submit("jobs", "plan", **tree)
                    sibling = await self.client.submit("tools", "other", **tree)
                    first = await puppet.next()
                    before = await first.submit("tools", "before")
                    await self.die(first)
                    retry = await self.retry(puppet, task)
                    after = await retry.submit("tools", "after")
                    members = {info.id for info in await self.client.tasks(root=first.root)}
                    self.assertLessEqual({task, retry.id, before, after}, members)
                    await self.client.cancel(task if cancelled == "old" else retry.id)
                    await soon(retry.ended.wait())
                    states = [(await self.client.get(id)).state for id in (retry.id, before, after, sibling)]
                    self.assertEqual(states, ["cancelled", "cancelled", "cancelled", "waiting"])
                    with self.assertRaisesRegex(DanubeError, "would never run"):
                        await self.broker.ctl("tasks", "retry", task, "--again")
