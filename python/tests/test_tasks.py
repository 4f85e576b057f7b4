"""A real asyncio worker against a real broker."""

import asyncio
import sys
import time
from collections import Counter

from danube_tasks import Client, DanubeError, NoResponder, Refused, RequestFailed, ResponderLost, worker
from support import JOBS, PATIENCE_S, Case, Puppet, done, fail, frequent_renewals, soon, time_out_after


class Leases(Case):
    async def test_a_task_runs_once_through_three_crashes_and_an_unload(self):
        first = await self.puppet()
        task = await self.client.submit("jobs", "long")
        ctx = await first.next()
        other = await self.puppet()
        for trouble in (self.crash, self.crash, lambda: self.broker.ctl("topics", "unload", JOBS), self.crash):
            await trouble()
            await self.client.submit("jobs", "short")
            self.assertEqual(await other.take(1), ["short"])
            await soon(ctx.progress("still here"))
        info = await self.client.get(task)
        self.assertEqual((info.state, info.attempts, info.status, ctx.cancelled), ("running", 1, "still here", False))
        await self.broker.kill()
        ctx.then(done)
        await self.broker.start()
        await self.until(task, "done")
        self.assertTrue(first.started.empty() and other.started.empty())

    async def test_under_load_nothing_is_lost_and_nothing_runs_twice(self):
        runs, some = Counter(), asyncio.Semaphore(0)

        @worker("jobs", concurrency=16)
        async def count(ctx):
            runs[ctx.data, ctx.attempt] += 1
            some.release()

        async def submit(lane):
            return [await self.client.submit("jobs", number, key=str(lane)) for number in range(lane, 3_000, 10)]

        async with self.client.working(count, count):
            submitting = asyncio.gather(*map(submit, range(10)))
            for ran in range(1, 3_001):
                await soon(some.acquire())
                if ran % 450 == 0:
                    await self.crash()
            for lane in await submitting:
                await self.until(lane[-1], "done")
        self.assertEqual(runs, Counter((number, 1) for number in range(3_000)))

    async def test_u25_a_lease_is_renewed_up_to_the_cap_and_the_next_attempt_has_the_checkpoint(self):
        self.enterContext(frequent_renewals())
        await self.queue("ack_timeout_ms: 600000")
        puppet, began = await self.puppet(), time.monotonic()
        task = await self.client.submit("jobs")
        ctx = await puppet.next()
        await ctx.progress(checkpoint={"page": 7})
        self.block_until_renewed(task)
        # The cap is at least the ack timeout. The pause keeps the next attempt from getting that short lease.
        await self.client.pause_queue("jobs")
        await self.queue("ack_timeout_ms: 1500", "queue: {lease_total_max: 3s}")
        await soon(ctx.ended.wait())
        self.assertGreater(time.monotonic() - began, 2.9)
        await self.queue("ack_timeout_ms: 600000")
        await self.client.resume_queue("jobs")
        again = await puppet.next()
        self.assertEqual((ctx.cancelled, again.attempt, again.checkpoint), (True, 2, {"page": 7}))

    async def test_failures_end_as_a_dead_letter_and_parking_and_closing_use_no_attempt(self):
        await self.queue("max_redelivery_count: 1")
        task, puppet = await self.client.submit("jobs"), Puppet()
        async with self.client.working(puppet.worker, grace=0):
            ctx = await puppet.next()
            ctx.then(lambda: ctx.park("may I?", checkpoint=1, timeout=0.01, default="no"))
            ctx = await puppet.next()
            self.assertEqual((ctx.resumed, ctx.answer, ctx.checkpoint), (True, "no", 1))
            await self.broker.ctl("tasks", "park", task, "--reason", "hold on")
            await soon(ctx.ended.wait())
            await self.client.resume(task, {"ok": True})
            with self.assertRaisesRegex(Refused, "is not parked"):
                await self.client.resume(task, "second")
            self.assertEqual((await puppet.next()).answer, {"ok": True})
        puppet = await self.puppet()
        for attempt in (1, 2):
            ctx = await puppet.next()
            self.assertEqual(ctx.attempt, attempt)
            ctx.then(fail)
        await self.until(task, "dead_lettered")
        self.assertIn("ValueError: no paper", await self.broker.ctl("topics", "peek", f"{JOBS}-dlq", "--from", "earliest"))

    async def test_checkpoints_of_a_topic_are_bounded_and_room_comes_back(self):
        puppet, large = await self.puppet(concurrency=256), b"\xff" * (64 << 10)
        await asyncio.gather(*(self.client.submit("jobs") for _ in range(256)))
        *others, last = [await puppet.next() for _ in range(256)]
        await asyncio.gather(*(ctx.progress(checkpoint=large) for ctx in others))
        with self.assertRaisesRegex(Refused, "16 MiB"):
            await last.progress(checkpoint=large)
        await others[0].progress(checkpoint=large)
        await self.client.cancel(others[0].id, "jobs")
        await last.progress(checkpoint=large)


class Trees(Case):
    async def test_g3_a_tree_is_cancelled_across_topics_now_later_and_after_a_crash(self):
        await self.apply("templates: [{pattern: /default/*, intent: task_queue, queue: {keep_finished: 1h}}]")
        plans, tools = await self.puppet(), await self.puppet(topic="tools")
        root = await self.client.submit("jobs")
        plan = await plans.next()
        finished = await plan.submit("tools", "finished")
        await tools.take(1)
        await self.until(finished, "done")
        for options in ({}, {}, {"delay": 3600}):
            await plan.submit("tools", **options)
        await plan.submit("unheard")
        tool = await tools.next()
        states = Counter(task.state for task in await self.client.tasks(root=root))
        self.assertEqual(states, {"running": 2, "waiting": 2, "delayed": 1, "done": 1})
        self.assertEqual(await self.client.cancel(root, reason="its user left"), 2)
        await soon(asyncio.gather(plan.ended.wait(), tool.ended.wait()))
        await self.crash()
        for topic, puppet in (("tools", tools), ("unheard", await self.puppet(topic="unheard"))):
            await plan.submit(topic, "late")
            await self.client.submit(topic, "other")
            self.assertEqual(await puppet.take(1), ["other"])
        states = Counter((task.state, task.detail) for task in await self.client.tasks(root=root))
        self.assertEqual(states, {("cancelled", "its user left"): 7, ("done", ""): 1})
        with self.assertRaisesRegex(Refused, "there is no task"):
            await self.client.cancel(f"{JOBS}@99", "jobs")


class Queues(Case):
    async def test_priorities_keys_duplicates_and_delays_hold_after_a_crash(self):
        await asyncio.gather(*(self.client.submit("jobs", "plain") for _ in range(5_000)))
        for data in ("old", "new"):
            await self.client.submit("jobs", data, priority="high", dedup="d", keep="latest")
        await self.client.submit("jobs", "small tenant", key="small")
        await self.client.submit("jobs", "tomorrow", priority="urgent", delay=86_400)
        await self.client.submit("jobs", "urgent", priority="urgent")
        await self.crash()
        puppet = await self.puppet()
        self.assertEqual(await puppet.take(5), ["urgent", "new", "plain", "small tenant", "plain"])

    async def test_a_delay_is_never_early_and_a_wrong_option_stores_nothing(self):
        puppet, due = await self.puppet(), time.time() + 0.3
        options = ({"delay": 0.3}, {"priority": "asap"}, {"delay": 0.3})
        told = await asyncio.gather(*(self.client.submit("jobs", **it) for it in options), return_exceptions=True)
        self.assertEqual(told[::2], [f"{JOBS}@0", f"{JOBS}@1"])
        self.assertIn("`asap` is not urgent, high, normal or bulk", str(told[1]))
        await puppet.take(1)
        self.assertGreaterEqual(time.time(), due)
        self.assertEqual(await self.client.submit("jobs"), f"{JOBS}@2")

    async def test_a_worker_has_all_topics_of_a_pattern_and_all_partitions(self):
        await self.broker.ctl("topics", "create", "/default/t/a", "--intent", "task_queue", "--partitions", "3")
        puppet = await self.puppet(topic="/default/t/*")
        for number in range(6):
            await self.client.submit(f"/default/t/{'aab'[number % 3]}", number)
        ctx = await puppet.next()
        await self.crash()
        ctx.then(done)
        self.assertCountEqual([ctx.data, *await puppet.take(5)], range(6))

    async def test_no_task_waits_for_a_worker_that_is_busy_with_another_topic_while_one_is_free(self):
        puppet = Puppet(topic="/default/t/*")
        await self.enterAsyncContext(self.client.working(*[puppet.worker] * 3, grace=0))
        for topic in "abcdefg":
            await self.client.submit(f"/default/t/{topic}", topic)
        running = [await puppet.next() for _ in range(3)]
        for _ in range(4):
            running[-1].then(done)
            running.append(await puppet.next())
        self.assertCountEqual([(ctx.data, ctx.attempt) for ctx in running], [(topic, 1) for topic in "abcdefg"])

    async def test_g8_a_schedule_of_a_manifest_fires_once_for_each_time_through_crashes(self):
        schedules = "schedules: {tick: {every: 1s, message: tick, attributes: {a: 1}}}"
        await self.queue("", f"queue: {{rate_per_key: 100/s, weights: 'a=2,*=1'}}, {schedules}")
        exported = await self.broker.ctl("export")
        await self.apply(exported)
        self.assertEqual(await self.broker.ctl("export"), exported)
        puppet, times = await self.puppet(concurrency=99), []
        for _ in range(4):
            times.append(int((await puppet.next()).attributes["x-danube-scheduled-for-ms"]))
            await self.crash()
        self.assertEqual(times, sorted({at - at % 1000 for at in times}))
        await self.queue("")
        self.assertNotRegex(await self.broker.ctl("export"), "tick|rate_per_key")
        with self.assertRaisesRegex(DanubeError, "manifest.yaml:1.*`fast` is not a rate"):
            await self.queue("", "queue: {rate_per_key: fast}")
        await self.client.schedule("clock", "tick", {"n": 1}, cron="* * * * * *", timezone="Europe/Vienna")
        self.assertEqual(await (await self.puppet(topic="clock")).take(1), [{"n": 1}])
        await self.client.unschedule("clock", "tick")


class Requests(Case):
    async def test_a_caller_hears_the_result_or_why_there_is_none(self):
        with self.assertRaises(NoResponder):
            await self.client.request("jobs")
        puppet = await self.puppet()

        async def ask(then):
            asking = asyncio.create_task(self.client.request("jobs"))
            (await puppet.next()).then(then)
            return await asking

        self.assertEqual(await ask(done), "done")
        with self.assertRaisesRegex(RequestFailed, "ValueError: no paper"):
            await ask(fail)
        with self.assertRaises(TimeoutError):
            await self.client.request("jobs", timeout=0.2)

    async def test_a_responder_that_dies_is_reported_and_one_that_is_told_to_stop_finishes_first(self):
        await self.queue("ack_timeout_ms: 600000, max_redelivery_count: 0")
        program = f"""if True:
            import asyncio, os
            from danube_tasks import Client, run, worker
            @worker("jobs")
            async def work(ctx):
                os.kill(os.getpid(), ctx.data)
                return await asyncio.sleep(0.1, "finished")
            run(work, client=Client({self.broker.url!r}))"""

        async def ask(signal, code):
            process = await asyncio.create_subprocess_exec(sys.executable, "-c", program)
            try:
                await self.until(await self.client.submit("jobs", 0), "done")
                reply = asyncio.create_task(self.client.request("jobs", signal, timeout=PATIENCE_S))
            finally:
                self.assertEqual(await soon(process.wait()), code)
            await self.expire_leases_of_the_dead()
            return await reply

        self.assertEqual(await ask(15, 0), "finished")
        with self.assertRaises(ResponderLost):
            await ask(9, -9)

    async def test_without_a_broker_a_call_ends_and_says_why(self):
        await self.broker.kill()
        async with Client(self.broker.url, timeout=PATIENCE_S) as client:
            with self.assertRaisesRegex(TimeoutError, self.broker.url):
                await time_out_after(self.broker.url, client.submit("jobs"))
