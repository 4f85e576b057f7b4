"""What the calls on tasks do by default: whose result counts, when a request expires, and how far a call reaches."""

import asyncio
import time
from contextlib import suppress
from typing import Any
from unittest import mock

from danube_tasks import Client, Queue, Refused, TaskFailed, worker, workflow
from danube_tasks._errors import Away
from danube_tasks.testing import local_broker
from support import PATIENCE_S, Case, done, fail, soon


def signing(subscription: str) -> Any:
    async def sign(ctx: Any) -> str:
        return subscription

    return worker("jobs", subscription=subscription)(sign)


class Defaults(Case):
    async def outcomes(self, target: Any, **options: Any) -> list[str]:
        """Returns a result and a reply. The client is new, because one that has just had a reply does not probe the topic."""
        async with Client(self.broker.url) as client:
            result = await client.result(await client.submit(target, None), timeout=PATIENCE_S, **options)
            return [result, await client.request(target, None, timeout=PATIENCE_S, **options)]

    async def test_a_result_or_reply_comes_from_the_target_or_workers_or_the_only_subscription(self) -> None:
        billing = signing("billing")
        await self.enterAsyncContext(self.client.working(signing("audit")))
        self.assertEqual(await self.outcomes(Queue[None, str]("jobs")), ["audit"] * 2)
        await self.enterAsyncContext(self.client.working(billing))
        task = await self.client.submit("jobs")
        for call in self.client.result(task), self.client.steps(task), self.client.request("jobs"):
            with self.assertRaisesRegex(Refused, "several subscriptions"):
                await call
        self.assertEqual(await self.outcomes("jobs", subscription="billing"), ["billing"] * 2)
        await self.enterAsyncContext(self.client.working(signing("workers")))
        self.assertEqual(await self.outcomes("jobs"), ["workers"] * 2)
        self.assertEqual(await self.outcomes(billing), ["billing"] * 2)

    async def test_a_request_that_has_not_started_expires_at_its_deadline(self) -> None:
        puppet = await self.puppet()
        await self.client.submit("jobs", "busy")
        busy = await puppet.next()
        # On a slow machine, a request can time out before it is published.
        while not await self.client.tasks("jobs", key="late"):
            with suppress(TimeoutError):
                await self.client.request("jobs", "late", key="late", timeout=0.2)
        with self.assertRaises(TaskFailed) as failed:
            await self.client.result("jobs@1", timeout=PATIENCE_S)
        self.assertEqual(failed.exception.type, "NotStartedInTime")
        busy.then(done)

    async def test_so_does_one_on_a_topic_that_stores_nothing(self) -> None:
        await self.broker.ctl("topics", "create", "live", "--intent", "realtime")
        puppet = await self.puppet(topic="live", subscription="s")
        first = asyncio.create_task(self.client.request("live", "busy", timeout=PATIENCE_S))
        busy = await puppet.next()
        with self.assertRaises(TimeoutError):
            await self.client.request("live", "late", timeout=0.2)
        await asyncio.sleep(0.5)
        await self.client.publish("live", "next")
        busy.then(done)
        await first
        self.assertEqual(await puppet.take(1), ["next"])

    async def test_a_parent_gets_the_outcome_of_the_target_or_the_only_subscription(self) -> None:
        billing = signing("billing")

        @workflow("parents")
        async def parent(ctx: Any) -> Any:
            return await ctx.join(await ctx.spawn("child", billing if ctx.data else "jobs", None))

        async def outcome(names_target: bool) -> Any:
            return await self.client.result(await self.client.submit(parent, names_target), timeout=PATIENCE_S)

        await self.enterAsyncContext(self.client.working(parent, signing("audit")))
        self.assertEqual(await outcome(False), "audit")
        with self.assertRaisesRegex(TaskFailed, "but not `billing`"):
            await outcome(True)
        await self.enterAsyncContext(self.client.working(billing))
        self.assertEqual(await outcome(True), "billing")
        with self.assertRaisesRegex(TaskFailed, "several subscriptions"):
            await outcome(False)

    async def test_the_retries_of_a_worker_apply_only_to_its_own_attempts(self) -> None:
        async def attempts(**declared: Any) -> int:
            """Returns how often a task fails under a worker with these options."""
            async with self.client.working(worker("jobs", **declared)(failing)):
                task = await self.client.submit("jobs")
                return int((await self.until(task, "dead_lettered")).attempts)

        async def failing(ctx: Any) -> None:
            await fail()

        self.assertEqual(await attempts(retries=1, backoff="1ms"), 2)
        self.assertEqual([await attempts(retries=0), await attempts(retries=3), await attempts()], [1, 4, 2])
        await self.broker.ctl("topics", "set-failure-policy", "jobs", "-s", "workers", "--max-redelivery-count", "2")
        self.assertEqual(await attempts(retries=0), 3)

    async def test_the_other_workers_go_on_when_a_subscription_is_deleted(self) -> None:
        workers = signing("mailer"), signing("billing")
        async with self.client.working(*workers):
            await self.broker.ctl("topics", "unsubscribe", "jobs", "-s", "mailer", "--yes")
        await self.broker.ctl("topics", "create-subscription", "jobs", "-s", "audit")
        serving = asyncio.create_task(self.client.serve(*workers, signing("audit")))
        for name in "audit", "billing":
            task = await self.client.submit("jobs")
            self.assertEqual(await self.client.result(task, subscription=name, timeout=PATIENCE_S), name)
            await self.broker.ctl("topics", "unsubscribe", "jobs", "-s", name, "--yes")
        with self.assertRaisesRegex(Refused, "`billing`.*was deleted"):
            await soon(serving)

    async def test_a_timeout_names_no_failure_of_another_topic(self) -> None:
        cluster, began = self.client._backend().cluster, time.monotonic()
        cluster.note_trouble(Away("orders is down"), "/default/orders-part-1")
        cluster.note_trouble(Away("ledger is down"), "/default/ledger")
        causes = [cluster.cause_since(began, topic) for topic in ("/default/orders", "/default/jobs", "")]
        self.assertEqual(causes, ["; orders is down", "", "; ledger is down"])

    async def test_a_listing_has_all_tasks_or_fails(self) -> None:
        submitted = await asyncio.gather(*(self.client.submit("jobs") for _ in range(150)))
        self.assertCountEqual([task.id for task in await self.client.tasks("jobs")], submitted)
        self.assertEqual(len(await self.client.tasks("jobs", limit=100)), 100)
        call = self.client._call

        async def with_gap(method: str, **fields: Any) -> Any:
            found = await call(method, **fields)
            found.gaps.append("some cannot be checked")
            return found

        with mock.patch.object(self.client, "_call", with_gap), self.assertRaisesRegex(Refused, "some cannot be checked"):
            await self.client.tasks("jobs")

    async def test_the_text_of_a_name_means_its_task(self) -> None:
        for name, topics in ("a", []), ("b", ["jobs"]):
            task = await self.client.submit("jobs", task_name=name)
            self.assertEqual([found.id for found in await self.client.tasks(root=f"jobs@name:{name}")], [task])
            await self.client.cancel(f"jobs@name:{name}", *topics)
            self.assertEqual((await self.client.get(task)).state, "cancelled")

    async def test_a_tree_is_cancelled_where_the_first_search_has_not_found_it(self) -> None:
        task = await self.client.submit("jobs", root="run-7")
        call = self.client._call

        async def cut_short(method: str, **fields: Any) -> Any:
            response = await call(method, **fields)
            is_search = method == "ListTasks" and not fields.get("cursor")
            return type(response)(gaps=["only the newest were searched"]) if is_search else response

        with mock.patch.object(self.client, "_call", cut_short):
            await self.client.cancel("run-7")
        self.assertEqual((await self.client.get(task)).state, "cancelled")


class Secured(Case):
    async def connect(self) -> None:
        self.broker = await self.enterAsyncContext(local_broker("--auth-mode", "auto-tls"))
        self.ca = self.broker.data_dir / "tls/ca.pem"
        self.token = (self.broker.data_dir / "tls/bootstrap_admin.token").read_text().strip()
        self.client = await self.enterAsyncContext(Client(self.broker.url, ca=self.ca, token=self.token))

    async def ctl(self, line: str, token: str = "") -> str:
        return await soon(self.broker.ctl(*line.split(), "--ca", str(self.ca), "--token", token or self.token))

    async def test_an_incomplete_cancellation_fails_and_says_what_is_left(self) -> None:
        task = await self.client.submit("plan")
        await self.client.submit("tools", root=task, attributes={"x-danube-parent-msg-id": task})
        await self.ctl("security roles create planner --permissions Lookup,Consume,ReadPayload")
        principal = "--principal-type service_account --principal-name planner"
        await self.ctl(f"security bindings create planner {principal} --roles planner --scope topic --resource /default/plan")
        token = (await self.ctl("security tokens issue --subject planner")).strip()
        async with Client(self.broker.url, ca=self.ca, token=token) as planner:
            with self.assertRaisesRegex(Refused, "descendants on `/default/tools`") as refused:
                await planner.cancel(task)
        self.assertEqual((refused.exception.reason, (await self.client.get(task)).state), ("cancel_incomplete", "cancelled"))
        with self.assertRaisesRegex(Exception, "incomplete.*descendants on `/default/tools`"):
            await self.ctl(f"tasks cancel {task} --yes", token)
