"""`ctx.ask`. The shared scenarios in `interop/workers` cover crashes, retries and the broker's side."""

import asyncio
import unittest

from danube_tasks import StepFailed, StepRefused, WaitTimeout, step, worker, workflow
from danube_tasks._check.report import Kind
from danube_tasks._wire import StepEntry
from danube_tasks.testing import Held, Parked, TestContext
from support import JOBS, Case
from test_check import findings
from test_holding import quiet_for

OTHER_TEXT = "would ask `refund` with another text than it has recorded"


def signals_of(ctx):
    return [entry.value["signal"] for entry in ctx.steps if entry.tag == "step" and isinstance(entry.value, dict)]


class Asking(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        self.enterContext(quiet_for(0.02))
        self.ctx = TestContext()
        self.notified = []
        self.paid = []

    def refunding(self, *amounts, name="refund", **options):
        async def handler(ctx):
            for euros in amounts:
                if await ctx.ask(name, f"Refund {euros}?", notify=self.notified.append, **options):
                    await ctx.step("pay", self.paid.append, euros)

        return handler

    async def run_handler(self, handler, replay=False):
        return await self.ctx.run(workflow(JOBS)(handler), replay=replay)

    async def stop(self, handler, kind=Parked):
        with self.assertRaises(Parked) as raised:
            await self.run_handler(handler)
        self.assertIs(type(raised.exception), kind, raised.exception.reason)
        return raised.exception.reason


class Answers(Asking):
    async def test_equal_questions_with_another_notify_get_one_warning(self):
        def asking(text, people):
            async def handler(ctx):
                for person in people:
                    ctx.answer_question("payout", True)
                    await ctx.ask("payout", text.format(person), notify=mailing(person))

            return handler

        def mailing(person):
            return lambda signal: self.notified.append(person)

        for text, people in (("Pay {}?", ["Ann", "Bob"]), ("Pay?", ["Ann", "Ann"])):
            self.ctx = TestContext()
            with self.assertNoLogs("danube_tasks"):
                await self.run_handler(asking(text, people))
        self.ctx = TestContext()
        with self.assertLogs("danube_tasks") as logs:
            await self.run_handler(asking("Pay?", ["Ann", "Bob", "Cy"]))
        self.assertEqual(len(logs.output), 1)
        self.assertIn('"payout" is repeated with the same text but another `notify`', logs.output[0])

    async def test_only_yes_approves_and_an_unclear_answer_warns(self):
        answers = [True, "yes", "TRUE", False, "No", "false", 1, "ok", None, [True]]
        for answer in answers:
            self.ctx.answer_question("refund", answer)
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            await self.run_handler(self.refunding(*range(len(answers))), replay=True)
        self.assertEqual(self.paid, [0, 1, 2])
        self.assertIn("its answer is neither yes nor no", logs.output[0])
        self.assertEqual(self.notified, signals_of(self.ctx))
        self.assertEqual(len(set(self.notified)), len(answers))

    async def test_an_answer_that_cannot_be_decoded_rejects(self):
        await self.stop(self.refunding(20))
        answer = StepEntry(kind="signal", name=self.notified[0], value=b"{", content_type="application/json")
        self.ctx._store.arrive(answer, 0)
        with self.assertLogs("danube_tasks", "WARNING"):
            await self.run_handler(self.refunding(20))
        self.assertEqual(self.paid, [])

    async def test_a_spare_answer_reaches_neither_the_next_question_nor_a_successor(self):
        async def handler(ctx):
            await self.refunding(20, 9000)(ctx)
            return await ctx.continue_with(None)

        await self.stop(handler)
        self.ctx.signal(self.notified[0], True)
        self.ctx.signal(self.notified[0], True)
        reason = await self.stop(handler)
        self.assertEqual(reason, f'waiting for signal "{self.notified[1]}"; asks "Refund 9000?"')
        self.ctx.answer_question("refund", False)
        self.ctx.answer_question("refund", True)
        await self.run_handler(handler)
        self.assertEqual((self.paid, self.ctx.successor.steps), ([20], []))

        self.ctx = self.ctx.successor
        await self.stop(handler)
        self.assertEqual(self.paid, [20, 20])

    async def test_a_timeout_gives_the_default_and_a_late_answer_is_lost(self):
        self.ctx.answer_question("refund", True, after="4d")
        await self.run_handler(self.refunding(20, 9000, timeout="3d", default=False), replay=True)
        self.assertEqual((self.paid, self.ctx.elapsed), ([], 6 * 86_400))
        self.ctx = TestContext()
        await self.run_handler(self.refunding(20, timeout="3d", default=True))
        self.assertEqual(self.paid, [20])
        self.ctx = TestContext()
        with self.assertRaises(WaitTimeout):
            await self.run_handler(self.refunding(20, timeout="3d"))

    async def test_the_open_question_of_a_loaded_log_is_answered(self):
        self.ctx.answer_question("refund", False)
        await self.stop(self.refunding(20, 30))
        saved = self.ctx._store
        self.ctx = TestContext()
        self.ctx._store.load(saved.entries, saved.now)
        self.ctx.answer_question("refund", True, after="1h")
        await self.run_handler(self.refunding(20, 30), replay=True)
        self.assertEqual((self.paid, len(self.notified)), ([30], 2))

    async def test_bad_arguments_record_nothing(self):
        bad = [
            (TypeError, (1, "?"), {}),
            (StepRefused, ("n" * 151, "?"), {}),
            (TypeError, ("refund", 20), {}),
            (StepRefused, ("refund", ""), {}),
            (StepRefused, ("refund", "?" * 65_537), {}),
            (ValueError, ("refund", "?"), {"timeout": "soon"}),
            (TypeError, ("refund", "?"), {"default": "no"}),
            (TypeError, ("refund", "?"), {"notify": "ann"}),
            (TypeError, ("refund", "?"), {"notify": lambda: None}),
        ]

        async def handler(ctx):
            for error, arguments, options in bad:
                with self.assertRaises(error):
                    await ctx.ask(*arguments, **options)

        await self.run_handler(handler)
        with self.assertRaisesRegex(StepRefused, "needs a workflow"):
            await self.ctx.run(worker(JOBS)(self.refunding(20)))
        self.assertEqual(self.ctx.steps, [])

    async def test_notify_has_the_options_of_a_step_and_its_value_is_ignored(self):
        @step(retries=1, backoff="1h")
        async def flaky(signal):
            self.notified.append(signal)
            if len(self.notified) != 2:
                raise ConnectionError
            return object()

        def handler(ctx):
            return [ctx.ask("refund", "?", notify=flaky) for _ in range(2)]

        self.ctx.answer_question("refund", True)
        with self.assertLogs("danube_tasks", "WARNING"), self.assertRaises(StepFailed) as raised:
            await self.run_handler(handler, replay=True)
        self.assertEqual((raised.exception.step, self.ctx.elapsed), ("refund/notify#2", 7_200))


class Texts(Asking):
    async def test_a_text_that_listings_cut_warns_once(self):
        async def handler(ctx):
            for name, text in (("fitting", 299 * "é"), ("lengthy", 300 * "é"), ("lengthy", 700 * "a")):
                await ctx.ask(name, text, timeout=1, default=False)

        with self.assertLogs("danube_tasks") as logs:
            await self.run_handler(handler, replay=True)
        (line,) = logs.output
        self.assertIn('listings cut the question "lengthy" at 600 bytes', line)


class Branches(Asking):
    async def test_concurrent_questions_come_first_in_the_reason(self):
        async def handler(ctx):
            return await asyncio.gather(ctx.wait("go"), ctx.ask("a", "A?", notify=self.notified.append), ctx.ask("b", "B?"))

        reason = await self.stop(handler)
        self.assertRegex(reason, r'^waiting for signal "x-\S+" or "x-\S+" or "go"; asks ("A\?", "B\?"|"B\?", "A\?")$')
        self.ctx.answer_question("b", True)
        self.ctx.answer_question("a", False, after="1h")
        self.ctx.signal("go", 1)
        self.assertEqual(await self.run_handler(handler, replay=True), [1, False, True])

    async def test_a_question_wins_or_loses_a_race(self):
        async def handler(ctx):
            winners = []
            for _ in range(2):
                winner = await ctx.race(ctx.ask("refund", "?", notify=self.notified.append), ctx.sleep("nap", "1d"))
                winners.append(tuple(winner))
            await ctx.sleep("end", "1d")
            return winners

        self.ctx.answer_question("refund", False, after="25h")
        self.ctx.answer_question("refund", True, after="26h")
        with self.assertNoLogs("danube_tasks", "WARNING"):
            self.assertEqual(await self.run_handler(handler, replay=True), [(1, None), (0, True)])
        self.assertEqual(len(self.notified), 2)


class Deploys(Asking):
    async def test_another_text_is_held_until_it_is_accepted(self):
        await self.stop(self.refunding(20))
        self.assertEqual(await findings(self.ctx, self.refunding(20)), [])
        self.assertEqual(await findings(self.ctx, self.refunding(2000)), [(Kind.HELD, OTHER_TEXT)])
        self.ctx.answer_question("refund", True)
        self.assertEqual(await self.stop(self.refunding(2000), Held), OTHER_TEXT)
        self.assertEqual(self.paid, [])
        self.ctx.accept(OTHER_TEXT)
        await self.run_handler(self.refunding(2000))
        self.assertEqual((self.paid, len(self.notified)), ([2000], 1))

    async def test_a_reordered_loop_is_held(self):
        self.ctx.answer_question("refund", True)
        await self.stop(self.refunding(20, 9000))
        self.ctx.answer_question("refund", True)
        await self.stop(self.refunding(9000, 20), Held)
        self.assertEqual(self.paid, [20])

    async def test_a_renamed_question_is_held(self):
        await self.stop(self.refunding(20))
        reason = await self.stop(self.refunding(20, name="other"), Held)
        self.assertEqual(reason, "would run `other`, but has not reached its recorded `refund`")

    async def test_one_acceptance_covers_an_added_question(self):
        def code(asks):
            async def handler(ctx):
                if asks:
                    await ctx.ask("refund", "?", notify=self.notified.append)
                await ctx.step("first", self.paid.append, 1)
                await ctx.step("second", self.paid.append, 2)
                await ctx.wait("go")

            return handler

        await self.stop(code(asks=False))
        self.ctx.accept(await self.stop(code(asks=True), Held))
        self.ctx.answer_question("refund", True)
        self.ctx.signal("go")
        await self.run_handler(code(asks=True), replay=True)
        self.assertEqual((self.paid, len(self.notified)), ([1, 2], 1))

    async def test_a_question_never_takes_the_entry_of_a_step(self):
        async def old(ctx):
            await ctx.step("refund", self.paid.append, 20)
            await ctx.park("later")

        await self.stop(old)
        reason = await self.stop(self.refunding(20), Held)
        self.assertEqual(reason, "would ask `refund`, but has recorded a step with that name (accepting has no effect)")
        self.ctx.accept(reason)
        await self.stop(self.refunding(20), Held)
        self.assertEqual(self.notified, [])


class Clients(Case):
    async def test_a_dropped_answer_warns(self):
        @workflow(JOBS)
        async def handler(ctx):
            await ctx.ask("refund", "Refund?")

        task = await self.client.submit(handler)
        async with self.client.working(handler):
            await self.until(task, "parked")
        (question,) = (await self.client.get(task)).questions
        self.assertEqual(question.text, "Refund?")
        with self.assertNoLogs("danube_tasks", "WARNING"):
            await self.client.signal(task, question.signal, True)
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            await self.client.signal(task, question.signal, True)
        self.assertIn("has dropped the answer", logs.output[0])
