"""Names, signals with start and successors, on a broker. `interop/workers` has the rules that both packages share."""

import asyncio
import json
import pickle
import unittest
from contextlib import aclosing
from dataclasses import dataclass, field

from danube_tasks import (
    Context,
    InvalidPayload,
    PermanentError,
    Refused,
    RequestFailed,
    SyncClient,
    SyncContext,
    TaskFailed,
    TaskName,
    around_submit,
    named,
    worker,
    workflow,
)
from danube_tasks.pydantic_ai import DanubeDurability
from danube_tasks.testing import TestContext
from pydantic_ai import Agent
from pydantic_ai.models.test import TestModel
from support import JOBS, PATIENCE_S, Case, soon

ODD = "a/b@17 <x> %2F é "


@dataclass
class Chat:
    user: str
    recent: list[str] = field(default_factory=list)


@workflow("chat")
async def chat(ctx: Context[Chat]) -> Chat:
    recent = ctx.data.recent
    while (text := await ctx.wait("message", timeout="30d", default=None)) is not None:
        await ctx.step("answer", ctx.emit, text)
        recent = [*recent, text]
        if await ctx.should_continue():
            return await ctx.continue_with(Chat(ctx.data.user, recent))
    return Chat(ctx.task_name, recent)


class Arguments(unittest.TestCase):
    def test_a_name_is_a_value(self):
        name = chat.named(ODD)
        self.assertEqual(str(name), f"/default/chat@name:{ODD}")
        self.assertEqual({name, named("chat", ODD), pickle.loads(pickle.dumps(name))}, {name})

        @worker("jobs")
        def forward(ctx: SyncContext[TaskName]):
            return ctx.data

        self.assertEqual(TestContext(name).run_sync(forward), name)

    def test_bad_names_and_options_are_refused(self):
        ctx = SyncContext(TestContext())
        for text in ("", "é" * 129, "a\n", "\x85", "\ud800"):
            self.assertRaises(Refused, chat.named, text)
            self.assertRaises(Refused, ctx.submit, "jobs", task_name=text)
        self.assertRaises(TypeError, chat.named, 42)
        self.assertRaises(TypeError, ctx.submit, "jobs", restart=True)
        self.assertRaises(Refused, ctx.submit, "jobs", task_name="a", dedup="a")
        calls = {ctx.spawn: ("a", "q"), ctx.spawn_many: ("a", "q", [1]), ctx.defer: ("a", "q")}
        for call, arguments in {**calls, ctx.submit_with_ack: ("q",), ctx.request: ("q",)}.items():
            self.assertRaisesRegex(TypeError, "only `submit`", call, *arguments, task_name="a")

    def test_a_chat_with_a_durable_agent_keeps_its_logs_short(self):
        agent = Agent(TestModel(), name="guide", capabilities=[DanubeDurability(stream=True)])

        @agent.tool_plain
        def look() -> str:
            return "a river"

        @workflow("chat")
        async def talk(ctx):
            while not await ctx.should_continue():
                await agent.run(await ctx.wait("message"))
            return await ctx.continue_with(None)

        ctx = TestContext()
        for number in range(10):
            ctx.signal("message", "where am I?", after=number // 5)
        ctx.run_sync(talk)
        self.assertEqual(len(ctx.successor.steps), 2)


class Sessions(Case):
    async def serve(self, *workers):
        await soon(self.enterAsyncContext(self.client.working(*workers)))

    async def test_a_chat_applies_each_message_once_across_its_successors(self):
        await self.broker.ctl("topics", "create", "chat", "--intent", "task_queue", "--partitions", "2")
        name = chat.named(ODD)
        texts = [str(number) for number in range(60)]
        first = await self.client.signal(name, "message", texts[0], id=texts[0], start=Chat("ann"), key="acme", priority="high")
        events = self.client.output(name)
        await self.serve(chat)
        self.assertEqual((await soon(anext(events))).kind, "begin")
        for text in [*texts, texts[0]]:
            await self.client.signal(name, "message", text, id=text, start=Chat("ann"))
        await self.client.signal(str(name), "message")
        for task in (name, first):
            self.assertEqual(await soon(self.client.result(task)), Chat(ODD, texts))
        async with asyncio.timeout(PATIENCE_S):
            parts = {event.part: event.data[0] async for event in events if event.kind == "chunks"}
        self.assertEqual(list(parts.values()), texts)
        last = await self.client.get(name)
        self.assertEqual((last.task_name, last.first_task, last.key, last.untaken_signals), (ODD, first, "acme", {}))
        self.assertTrue((await self.client.get(first)).continued_as)

    async def read_until(self, session, reply, after=None):
        """Returns the chunks up to `reply`, and the id of its event."""
        chunks = []
        async with (
            asyncio.timeout(PATIENCE_S),
            aclosing(self.client.output(session, after=after, include_previous=True)) as events,
        ):
            async for event in events:
                chunks += event.data
                if reply in event.data:
                    return chunks, event.id
        self.fail(f"the output has ended without {reply!r}")

    async def test_a_reader_that_connects_after_each_turn_misses_no_reply(self):
        await self.serve(chat)
        session, after, tasks = chat.named("ann"), None, set()
        for text in map(str, range(25)):
            await self.client.signal(session, "message", text, start=Chat("ann"))
            tasks.add((await self.until(session, "parked")).id)
            await self.read_until(session, text)
            chunks, after = await self.read_until(session, text, after)
            self.assertEqual(chunks, [text])
        self.assertGreater(len(tasks), 2)

    async def test_a_blocking_reader_can_begin_with_the_predecessor(self):
        @workflow("jobs")
        async def count(ctx):
            await ctx.emit(ctx.data)
            if ctx.data < 3:
                return await ctx.continue_with(ctx.data + 1)

        await self.serve(count)
        await soon(self.client.result(await self.client.submit(count, 1, task_name="ann")))

        def read(**options):
            with SyncClient(self.broker.url) as client:
                return [chunk for event in client.output(count.named("ann"), **options) for chunk in event.data]

        self.assertEqual(await soon(asyncio.to_thread(read)), [3])
        self.assertEqual(await soon(asyncio.to_thread(read, include_previous=True)), [2, 3])

    async def test_a_retry_can_take_its_name_back_and_answers_the_waiting_message(self):
        is_broken = True

        def answer(history):
            if is_broken and history[-1] == "bad":
                raise PermanentError("broken")
            return history

        @workflow("jobs")
        async def fragile(ctx):
            history = ctx.data
            while text := await ctx.wait("message"):
                history = await ctx.step("answer", answer, [*history, text])
                if len(history) == 1:
                    return await ctx.continue_with(history)
            return history

        client, session = self.client, fragile.named("ann")
        for text in ("hello", "bad", "waiting"):
            first = await client.signal(session, "message", text, start=[])
        await self.serve(fragile)
        failed = (await self.until(session, "dead_lettered")).id
        is_broken = False
        await client.signal(session, "message", "anyone?", start=[])
        await self.until(session, "parked")
        with self.assertRaisesRegex(Refused, "unfinished task .* cancel"):
            await client.retry(failed, take_name=True)
        await client.cancel(session)
        await self.until(session, "cancelled")
        with self.assertRaisesRegex(Refused, "--take-name"):
            await client.retry(failed)
        await client.retry(failed, take_name=True)
        await client.signal(session, "message", "", start=[])
        for task in (session, first):
            self.assertEqual(await soon(client.result(task)), ["hello", "bad", "waiting"])

    async def test_an_answer_that_names_its_wait_cannot_answer_the_next(self):
        @worker("jobs")
        def refund(ctx):
            if ctx.checkpoint == 9000:
                return ctx.answer
            amount = 9000 if ctx.resumed else 20
            ctx.park(f"Refund {amount} EUR?", checkpoint=amount, yes_or_no=True)

        task = await self.client.submit(refund)
        with self.assertRaisesRegex(ValueError, "not parked"):
            await self.client.resume(task, True, wait_id=(await self.client.get(task)).wait_id)
        await self.serve(refund)
        small = await self.until(task, "parked")
        await self.client.resume(task, True, wait_id=small.wait_id)
        large = await self.until(task, "parked")
        with self.assertRaises(Refused):
            await self.client.resume(task, True, wait_id=small.wait_id)
        await self.client.resume(task, False, wait_id=large.wait_id)
        self.assertIs(await soon(self.client.result(task)), False)

    async def test_a_name_stands_for_an_id(self):
        @worker("jobs")
        def ask(ctx):
            if not ctx.resumed:
                ctx.step("look", int)
                ctx.park("go?")
            raise PermanentError("no")

        client = self.client
        name = ask.named(ODD)
        await self.broker.ctl("topics", "create", JOBS, "--intent", "task_queue")
        for call in (client.get, client.result, client.steps, client.cancel, client.resume, client.retry, client.output_url):
            with self.subTest(call.__name__), self.assertRaisesRegex(Refused, "name"):
                await soon(call(name))
        (task,) = set(await asyncio.gather(*(client.submit(ask, None, task_name=ODD) for _ in range(5))))
        await self.serve(ask)
        self.assertEqual((await self.until(name, "parked")).id, task)
        for filters in ({"task_name": ODD}, {"root": name}):
            self.assertEqual([info.id for info in await client.tasks(**filters)], [task])
        self.assertIn("look", [entry.name for entry in await client.steps(name)])
        self.assertIn(f"{task}:output", await client.output_url(name))
        await client.resume(name)
        with self.assertRaises(TaskFailed):
            await soon(client.result(name))
        await client.pause_queue(ask)
        retried = (await client.retry(name)).new_task
        self.assertEqual(await client.submit(ask, None, task_name=ODD, restart=True), retried)
        await client.cancel(name)
        await client.resume_queue(ask)
        await self.until(retried, "cancelled")
        self.assertEqual(await client.submit(ask, None, task_name=ODD), retried)
        self.assertNotIn(await client.submit(ask, None, task_name=ODD, restart=True), (task, retried))

    async def test_blocking_code_has_the_same_calls(self):
        @worker("jobs")
        def race(ctx):
            if ctx.data is None:
                return ctx.continue_with(ctx.race(lambda c: c.wait("b"), lambda c: c.wait("a")).value)
            return [ctx.data, ctx.wait("b"), ctx.submit("other", task_name=ctx.task_name)]

        def call():
            with SyncClient(self.broker.url) as client:
                for signal in "ab":
                    client.signal(race.named("ann"), signal, signal, start=None)
                client.signal(race.named("ann"), "c")
                with client.working(race):
                    return client.result(race.named("ann"), timeout=PATIENCE_S)

        *values, subtask = await asyncio.to_thread(call)
        self.assertEqual(values, ["a", "b"])
        self.assertEqual((await self.client.get(named("other", "ann"))).id, subtask)
        self.assertEqual((await self.client.get(race.named("ann"))).untaken_signals, {"c": 1})

    async def test_a_start_and_a_successor_follow_the_schema_and_the_middleware(self):
        def stamp(submission):
            submission.attributes["stamp"] = str(submission.data)
            yield

        @workflow("jobs")
        async def count(ctx):
            if ctx.data:
                return await ctx.continue_with(ctx.data - 1)
            return [await ctx.wait("go"), ctx.attributes["stamp"], ctx.payload.hex()]

        file = self.broker.data_dir.parent / "schema.json"
        file.write_text(json.dumps("long"))
        await self.broker.ctl("schemas", "register", "count", "--schema-type", "avro", "--file", str(file))
        await self.broker.ctl("topics", "create", JOBS, "--intent", "task_queue")
        await self.broker.ctl("topics", "configure-schema", JOBS, "--subject", "count", "--validation-policy", "enforce")
        self.addCleanup(around_submit(stamp).remove)
        with self.assertRaises(Refused):
            await self.client.submit(count, "two", task_name="ann")
        task = await self.client.signal(count.named("ann"), "go", True, start=2)
        await self.serve(count)
        self.assertEqual(await soon(self.client.result(task)), [True, "0", "00"])

    async def test_a_successor_with_unfit_data_is_held_until_a_rollback_or_an_acceptance(self):
        @workflow("jobs")
        async def changed(ctx: Context[Chat]):
            # The earlier code had another type.
            ctx._data_type = int
            return await ctx.continue_with(17)

        async def until_held(name):
            while "no longer fits its type" not in (await self.client.get(name)).detail:
                await asyncio.sleep(0.02)

        async with self.client.working(changed):
            for name in ("ann", "bo"):
                await self.client.submit(changed, Chat(name), task_name=name)
                await soon(until_held(changed.named(name)))
            await self.broker.ctl("tasks", "accept", str(changed.named("bo")))
            for task in (changed.named("bo"), await self.client.submit("jobs", 17)):
                with self.assertRaisesRegex(TaskFailed, "InvalidPayload"):
                    await soon(self.client.result(task))
        await self.serve(workflow("jobs")(lambda ctx: ctx.data))
        self.assertEqual(await soon(self.client.result(named("jobs", "ann"))), 17)

    async def test_a_deferral_that_does_not_replace_the_inherited_one_warns(self):
        @workflow("jobs")
        async def order(ctx):
            await ctx.defer("same", "cleaning", "cart")
            await ctx.defer("changing", "cleaning", ctx.data)
            if ctx.data:
                return await ctx.continue_with(0)

        await self.serve(order)
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            await soon(self.client.result(await self.client.submit(order, 1)))
        (warning,) = [line for line in logs.output if "both will run" in line]
        self.assertIn("defers `changing` with other data", warning)

    async def test_a_misuse_is_refused(self):
        name = chat.named("ann")
        with self.assertRaises(InvalidPayload):
            await self.client.signal(name, "message", start=17)
        for task, options in (("chat@0", {"start": None}), (name, {"key": "a"}), (name, {"start": Chat("a"), "restart": True})):
            with self.assertRaises(TypeError):
                await self.client.signal(task, "message", **options)
        await self.serve(worker("jobs")(lambda ctx: ctx.continue_with(1)))
        with self.assertRaisesRegex(RequestFailed, "a request cannot continue"):
            await self.client.request("jobs", timeout=PATIENCE_S)
