"""Pausing a queue, and tasks that expire before they start."""

import asyncio
import json
import time
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest import mock

from danube_tasks import DanubeError, Refused, TaskFailed
from danube_tasks._message import attributes_of
from support import JOBS, PATIENCE_S, Case, Puppet, done, fail, soon


class Control(Case):
    async def ctl_json(self, *arguments: str) -> Any:
        return json.loads(await self.broker.ctl(*arguments, "--output", "json"))

    async def assert_discarded(self, task: str) -> None:
        with self.assertRaisesRegex(TaskFailed, "NotStartedInTime"):
            await self.client.result(task, timeout=PATIENCE_S)
        info = await self.client.get(task)
        self.assertEqual((info.state, info.attempts), ("discarded", 0))

    async def starts(self, task: str) -> bool:
        """Waits until the task runs, or has expired."""
        async with asyncio.timeout(PATIENCE_S):
            while (state := (await self.client.get(task)).state) not in ("running", "discarded"):
                await asyncio.sleep(0.01)
        return state == "running"

    async def test_a_paused_queue_finishes_its_running_task_and_starts_no_other(self) -> None:
        await self.queue("")
        puppet = await self.puppet()
        running = await self.client.submit(JOBS, "running")
        ctx = await puppet.next()
        await self.broker.ctl("topics", "pause", "jobs")
        waiting = await self.client.submit(JOBS, "waiting")
        await ctx.progress("half", checkpoint=1)
        ctx.then(done)
        self.assertEqual(await self.client.result(running, timeout=PATIENCE_S), "done")

        await self.crash()
        await self.queue("")
        await soon(self.enterAsyncContext(self.client.working(puppet.worker, grace=0)))
        self.assertIn("paused", await self.broker.ctl("topics", "why", "jobs", "-s", "workers"))
        self.assertIn("Paused: the whole topic", await self.broker.ctl("topics", "describe", "jobs"))
        self.assertEqual([item["code"] for item in (await self.ctl_json("overview"))["attention"]], ["paused"])
        info = await self.client.get(waiting)
        self.assertEqual((info.state, info.attempts), ("waiting", 0))
        self.assertIn("resumed", info.detail)
        with self.assertRaisesRegex(DanubeError, "resume the topic"):
            await self.broker.ctl("topics", "resume", "jobs", "-s", "workers")

        await self.broker.ctl("topics", "resume", "jobs")
        ctx = await puppet.next()
        self.assertEqual((ctx.data, ctx.attempt), ("waiting", 1))

    async def test_a_task_is_discarded_whatever_keeps_it_from_starting(self) -> None:
        for name in ("no-worker", "paused", "busy"):
            await self.broker.ctl("topics", "create", name, "--intent", "task_queue")
        await self.broker.ctl("topics", "create-subscription", "no-worker", "-s", "workers")
        await self.broker.ctl("topics", "pause", "paused")
        puppets = {name: await self.puppet(topic=name) for name in ("paused", "busy")}
        await self.client.submit("busy", "first")
        first = await puppets["busy"].next()

        names = ("no-subscription", "no-worker", "paused", "busy")
        tasks = await asyncio.gather(*(self.client.submit(name, "late", expires=0.5) for name in names))
        submitted = await self.ctl_json("tasks", "submit", "no-subscription", "-m", "late", "--expires", "2020-01-01")
        await asyncio.gather(*map(self.assert_discarded, [*tasks, submitted["task"]]))

        first.then(done)
        await self.broker.ctl("topics", "resume", "paused")
        for name in names:
            puppet = puppets.get(name) or await self.puppet(topic=name)
            await self.client.submit(name, "on time", expires="1h", attributes={"x-danube-deadline-ms": "1"})
            self.assertEqual(await puppet.take(1), ["on time"])
        await asyncio.gather(*map(self.assert_discarded, tasks))

    async def test_a_task_that_has_started_outlives_its_expiry_time(self) -> None:
        await self.queue("max_redelivery_count: 1")
        leaving = Puppet()
        async with self.client.working(leaving.worker, grace=0):
            # A busy machine can need more time to start a task.
            for expires in ("1s", "8s", "30s"):
                task = await self.client.submit(JOBS, "long", expires=expires)
                if await self.starts(task):
                    break
            await leaving.next()
        # This one expires a moment later.
        await self.assert_discarded(await self.client.submit("clock", expires=expires))
        await self.crash()

        puppet = await self.puppet()
        for _ in range(2):
            (await puppet.next()).then(fail)
        await self.until(task, "dead_lettered")
        await self.broker.ctl("tasks", "retry", task)
        self.assertEqual(await puppet.take(1), ["long"])

    async def test_a_duration_does_not_depend_on_the_clock_of_the_producer(self) -> None:
        durations = {"delay": "1h", "expires": "2h"}
        for error_s, options in (-8 * 3600, durations), (8 * 3600, durations), (8 * 3600, {"at": "+1h", "expires": "+2h"}):
            before_ms = int(time.time() * 1000)
            with mock.patch("danube_tasks._message.time", mock.Mock(time=lambda error_s=error_s: time.time() + error_s)):
                task = await self.client.submit(JOBS, **options)
            offset = task.rpartition("@")[2]
            (stored,) = await self.ctl_json("topics", "peek", JOBS, "--start-offset", offset)
            times = {name: int(value) for name, value in stored["attributes"].items() if name.endswith("-ms")}
            due_ms = times["x-danube-deliver-at-ms"]
            self.assertEqual(times, {"x-danube-deliver-at-ms": due_ms, "x-danube-expires-at-ms": due_ms + 3_600_000})
            self.assertTrue(before_ms <= due_ms - 3_600_000 <= time.time() * 1000)
        with self.assertRaisesRegex(Refused, "100 years"):
            await self.client.submit(JOBS, delay="37000d")

    async def test_what_cannot_work_is_refused(self) -> None:
        await self.broker.ctl("topics", "create", "live", "--intent", "realtime")
        with self.assertRaisesRegex(DanubeError, "NonReliable"):
            await self.broker.ctl("topics", "pause", "live")
        with self.assertRaisesRegex(Refused, "does not store messages"):
            await self.client.publish("live", attributes={"x-danube-expires-at-ms": "1"})
        with self.assertRaisesRegex(Refused, "before its delay ends"):
            await self.client.submit(JOBS, delay="1h", expires="1m")
        with self.assertRaisesRegex(Refused, "single time"):
            await soon(self.client.schedule(JOBS, "nightly", every="1h", expires="1m"))
        with self.assertRaisesRegex(ValueError, "also takes a time"):
            await self.client.submit(JOBS, expires="soon")

        def seconds(expires: Any) -> float:
            return int(attributes_of({"expires": expires})["x-danube-expires-at-ms"]) / 1000

        moment = datetime(2027, 3, 1, tzinfo=UTC)
        self.assertEqual({seconds(form) for form in (moment, moment.date(), "2027-03-01T00:00:00Z")}, {moment.timestamp()})
        for form in (86_400, "1d", "+1d", timedelta(days=1)):
            self.assertAlmostEqual(seconds(form), time.time() + 86_400, delta=PATIENCE_S)
