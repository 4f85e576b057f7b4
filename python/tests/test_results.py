"""Stored results, retries, time limits, and every way to leave a handler."""

import asyncio
import dataclasses
import threading
import unittest
from typing import Any
from unittest import mock

from danube_tasks import Context, PermanentError, Refused, RequestFailed, ResultExpired, TaskFailed, Worker, worker
from danube_tasks._messaging.results import GET_RESULTS
from danube_tasks._task import result_of
from danube_tasks._wire import messages_of
from support import JOBS, PATIENCE_S, Case, done, frequent_renewals, soon, time_limits_wait_for
from test_values import ORDER, Order


class Unprintable(Exception):
    def __str__(self) -> str:
        raise RuntimeError


class ResultCase(Case):
    async def start(self, *workers: Worker) -> None:
        await soon(self.enterAsyncContext(self.client.working(*workers, grace=0)))

    async def result(self, data: Any = None, topic: str = "jobs") -> Any:
        return await self.client.result(await self.client.submit(topic, data), timeout=PATIENCE_S)

    async def failure(self, data: Any = None, topic: str = "jobs") -> TaskFailed:
        with self.assertRaises(TaskFailed) as failed:
            await self.result(data, topic)
        return failed.exception


class Results(ResultCase):
    async def test_a_run_after_a_seek_replaces_the_earlier_failure(self) -> None:
        errors = [PermanentError("not yet fixed")]

        @worker("jobs")
        def fixed_later(ctx: Context) -> None:
            if errors:
                raise errors.pop()

        await self.start(fixed_later)
        task = (await self.failure()).task
        fields = dataclasses.asdict(await self.client.get(task))
        self.assertEqual((fields["state"], fields["error"]["message"]), ("dead_lettered", "not yet fixed"))
        await self.broker.ctl("topics", "seek", JOBS, "-s", "workers", "--to", "earliest", "--yes")
        self.assertIsNone(await self.client.result(task, timeout=PATIENCE_S))

    async def test_a_typed_result_outlasts_its_worker_and_a_crash(self) -> None:
        @worker("jobs")
        def previous(ctx: Context[Order]) -> Order | None:
            ctx.progress("looking")
            return ctx.data.previous

        task = await self.client.submit("jobs", ORDER, rate="600/min", delay="1 ms")
        for timeout in (0, "50ms"):
            with self.assertRaisesRegex(TimeoutError, task):
                await self.client.result(task, timeout=timeout)
        waiting = asyncio.create_task(self.client.result(task, result_type=Order))
        await self.crash()
        async with self.client.working(previous):
            self.assertEqual(await soon(waiting), ORDER.previous)
            self.assertIsNone(await self.result(ORDER.previous))
            invalid = await self.failure({"customer": 5})
        self.assertEqual((invalid.type, (await self.client.get(invalid.task)).attempts), ("InvalidPayload", 1))
        await self.crash()
        self.assertEqual(await self.client.result("jobs@0", timeout=0, result_type=Order), ORDER.previous)
        info = await self.client.get("jobs@0")
        self.assertEqual((info.state, info.status, info.result["kind"]), ("done", "looking", "new"))
        for unknown in ("jobs@99", "nosuch@0", "jobs", "jobs@-1"):
            with self.assertRaises(Refused):
                await soon(self.client.result(unknown))

    async def test_callers_share_polls_and_a_new_one_does_not_wait_for_a_running_poll(self) -> None:
        await self.start(worker("jobs", concurrency=32)(lambda ctx: ctx.data))
        tasks = await asyncio.gather(*(self.client.submit("jobs", number) for number in range(1_200)))
        await self.until(tasks[-1], "done")
        cluster, polls = self.client._backend().cluster, []
        call_once = cluster.call_once

        async def hold_first_poll(name: str, limit_s: float, fields: dict[str, Any]) -> Any:
            polls.append(fields)
            while fields is polls[0] and not held.done():
                await asyncio.sleep(0.05)
            return await call_once(name, limit_s, fields)

        with mock.patch.object(cluster, "call_once", hold_first_poll):
            held = asyncio.create_task(self.client.result(tasks[0]))
            while not polls:
                await asyncio.sleep(0.01)
            self.assertEqual(await soon(asyncio.gather(*map(self.client.result, tasks * 2))), list(range(1_200)) * 2)
            held.cancel()
        self.assertLess(len(polls), 240)

    async def test_results_that_are_too_large_or_cannot_be_encoded(self) -> None:
        await self.start(worker("jobs", concurrency=8)(lambda ctx: bytes(ctx.data) if ctx.data else object()))
        results = await asyncio.gather(*(self.result(1 << 20) for _ in range(6)))
        self.assertEqual(list(map(len, results)), [1 << 20] * 6)
        self.assertRegex(str(await self.failure((1 << 20) + 1)), "is done, but.*1048577.*1048576")
        self.assertRegex(str(await self.failure(0)), "is done, but its result cannot be encoded")
        self.assertEqual(len(await self.client.request("jobs", 3_000_000)), 3_000_000)
        for size, limit in ((4_150_000, 4_128_768), (5_000_000, 4_194_304)):
            with self.assertRaisesRegex(RequestFailed, f"{size} bytes.*{limit}"):
                await self.client.request("jobs", size)
        await self.start(worker("quiet", store_result=False)(lambda ctx: bytes(2 << 20)))
        self.assertIsNone(await self.result(topic="quiet"))

    async def test_a_cancelled_task_and_an_expired_result_are_errors(self) -> None:
        await self.queue("")
        puppet = await self.puppet()
        failing = asyncio.create_task(self.failure())
        await puppet.next()
        self.assertEqual(await self.client.cancel("jobs@0", reason="not needed"), 1)
        self.assertRegex(str(await failing), "cancelled: not needed")
        await self.queue("", "queue: {keep_finished: 1s}")
        task = await self.client.submit("jobs")
        (await puppet.next()).then(done)
        with self.assertRaises(ResultExpired):
            async with asyncio.timeout(PATIENCE_S):
                while await self.client.result(task) == "done":
                    await asyncio.sleep(0.1)

    async def test_the_list_of_ancestors_does_not_make_a_subtask_too_large(self) -> None:
        @worker("jobs", retries=0)
        async def count_down(ctx: Context) -> str | None:
            return await ctx.submit("jobs", ctx.data - 1) if ctx.data else None

        await self.broker.ctl("topics", "create", "jobs", "--intent", "task_queue")
        await self.broker.ctl("topics", "configure", "jobs", "--limit", "max_message_size=400")
        await soon(self.enterAsyncContext(self.client.working(count_down)))
        chain = [await self.client.submit("jobs", 25)]
        while child := await self.client.result(chain[-1], timeout=PATIENCE_S):
            chain.append(child)
        self.assertEqual(len(chain), 26)


class Failures(ResultCase):
    async def test_retries_count_redeliveries_and_a_permanent_error_has_none(self) -> None:
        @worker("jobs", retries=2, backoff="1ms")
        def charge(ctx: Context[bool]) -> None:
            raise PermanentError("no such customer") if ctx.data else OSError(f"down {ctx.attempt}")

        await self.start(charge)
        for is_permanent, errors in ((False, ["down 1", "down 2", "down 3"]), (True, ["no such customer"])):
            failed = await self.failure(is_permanent)
            self.assertEqual((failed.state, failed.message), ("dead_lettered", errors[-1]))
            self.assertIn("in charge", failed.traceback)
            self.assertEqual([attempt.error.message for attempt in (await self.client.get(failed.task)).history], errors)

    async def test_a_request_stores_its_error_and_is_not_retried(self) -> None:
        await self.start(worker("jobs")(lambda ctx: bytes(ctx.data)))
        with self.assertRaisesRegex(RequestFailed, "ValueError: negative count"):
            await self.client.request("jobs", -1)
        with self.assertRaisesRegex(TaskFailed, "ValueError: negative count") as failed:
            await soon(self.client.result("jobs@0"))
        self.assertIn("<lambda>", failed.exception.traceback)
        info = await self.client.get("jobs@0")
        self.assertEqual((info.state, info.attempts, info.error.type, info.result), ("done", 1, "ValueError", None))
        await self.client.request("jobs", 2 << 20)
        with self.assertRaisesRegex(TaskFailed, "2097152 bytes"):
            await soon(self.client.result("jobs@1"))
        self.assertEqual(len(await self.client.tasks("jobs", state="DONE")), 2)

    async def test_the_policy_of_an_operator_wins_with_a_warning(self) -> None:
        await self.queue("max_redelivery_count: 1")
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            await self.start(worker("jobs", retries=5)(lambda ctx: {}[ctx.attempt]))
        self.assertIn("an operator has set", logs.output[0])
        self.assertEqual((await self.failure()).message, "2")

    async def test_whatever_leaves_a_handler_fails_only_that_attempt(self) -> None:
        errors = {
            "ValueError: \\udc80": ValueError("\udc80"),
            "SystemExit: 3": SystemExit(3),
            "KeyboardInterrupt": KeyboardInterrupt(),
            "GeneratorExit": GeneratorExit(),
            "StopIteration": StopIteration(),
            "CancelledError": asyncio.CancelledError(),
            "Unprintable": Unprintable(),
            "OSError: äää": OSError("ä" * 5_000_000),
            "KeyError: 1": BaseExceptionGroup("several", [KeyError(1), SystemExit()]),
        }

        def throw(ctx: Context[str]) -> None:
            raise errors[ctx.data]

        async def throw_async(ctx: Context[str]) -> None:
            throw(ctx)

        await self.start(worker("threads", retries=0)(throw), worker("loop", retries=0)(throw_async))
        for topic in ("threads", "loop"):
            for reason in errors:
                self.assertIn(reason, str(await self.failure(reason, topic)))

    async def test_a_time_limit_fails_the_attempt_and_frees_its_slot(self) -> None:
        release, contexts = threading.Event(), []
        self.addCleanup(release.set)
        self.enterContext(time_limits_wait_for(lambda ctx: (ctx.id, ctx.attempt) in [(it.id, it.attempt) for it in contexts]))

        def hang(ctx: Context) -> None:
            contexts.append(ctx)
            release.wait()

        async def hang_async(ctx: Context) -> None:
            contexts.append(ctx)
            await asyncio.Event().wait()

        for handler in (hang, hang_async):
            await self.start(worker(handler.__name__, timeout=0.3, retries=1, backoff=0)(handler))
            self.assertRegex(str(await self.failure(topic=handler.__name__)), "TimeoutError.*0.3 s")
        self.assertEqual([(ctx.attempt, ctx.cancelled) for ctx in contexts], [(1, True), (2, True)] * 2)

    async def test_parking_works_in_a_task_group_and_in_a_thread(self) -> None:
        async def in_group(ctx: Context) -> Any:
            async with asyncio.TaskGroup() as group:
                if not ctx.resumed and ctx.data == "child":
                    group.create_task(ctx.park("may I?"))
                elif not ctx.resumed:
                    await ctx.park("may I? \udc80")
            return ctx.answer

        await self.start(worker("jobs")(in_group), worker("threads")(lambda ctx: ctx.answer or ctx.park("may I?")))
        for topic, data in (("jobs", "child"), ("jobs", "body"), ("threads", None)):
            task = (await self.client.submit(topic, data)).removeprefix("/default/")
            await self.until(task, "parked")
            await self.client.resume(task, "yes")
            self.assertEqual(await soon(self.client.result(task)), "yes")

    async def test_a_handler_that_blocks_the_event_loop_keeps_its_lease(self) -> None:
        self.enterContext(frequent_renewals())
        await self.queue("ack_timeout_ms: 600000")

        @worker(JOBS)
        async def block(ctx: Context) -> int:
            self.block_until_renewed(ctx.id)
            return ctx.attempt

        await self.start(block, block)
        self.assertEqual(await self.result(), 1)


class ExpiredOutcomes(unittest.TestCase):
    def ended(self, state: str, kind: str, is_expired: bool) -> Any:
        response = messages_of(GET_RESULTS)[1]
        return response().tasks.add(id="/default/jobs@0", state=state, error={"type": kind}, is_expired=is_expired)

    def test_a_task_that_may_have_succeeded_has_not_failed(self) -> None:
        for kind in ("QueueDeleted", "Forgotten"):
            self.assertRaises(ResultExpired, result_of, self.ended("discarded", kind, is_expired=True), Any)

    def test_a_known_failure_stays_one(self) -> None:
        self.assertRaises(TaskFailed, result_of, self.ended("discarded", "Purged", is_expired=False), Any)
        self.assertRaises(TaskFailed, result_of, self.ended("dead_lettered", "", is_expired=True), Any)
