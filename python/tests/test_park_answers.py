"""The warning that a workflow uses the answer to one `ctx.park` again."""

import unittest

from danube_tasks import worker, workflow
from danube_tasks.testing import TestContext


def pay(ctx):
    return ctx.step("pay", lambda: None)


def wait(ctx):
    return ctx.wait("message", timeout=1, default=None)


def sleep(ctx):
    return ctx.sleep("pause", 1)


def ask(ctx):
    return ctx.ask("sure", "Sure?", timeout=1, default=False)


def reading(name, call):
    async def handler(ctx):
        first = getattr(ctx, name)
        await call(ctx)
        return [first, getattr(ctx, name), getattr(ctx, name)]

    def blocking_handler(ctx):
        first = getattr(ctx, name)
        call(ctx)
        return [first, getattr(ctx, name), getattr(ctx, name)]

    return handler, blocking_handler


class ParkAnswers(unittest.TestCase):
    def test_a_second_reading_warns_once_and_keeps_its_value(self):
        for name, call in (("answer", wait), ("answer", sleep), ("answer", ask), ("resumed", wait), ("resumed", pay)):
            for handler in reading(name, call):
                with self.subTest(name=name, call=call, handler=handler), self.assertLogs("danube_tasks") as logs:
                    ctx = TestContext(answer=True)
                    self.assertEqual(ctx.run_sync(workflow("chat")(handler)), [True, True, True])
                    (line,) = logs.output
                    self.assertRegex(line, f"reads `ctx.{name}` again.*use `ctx.ask`")

    def test_one_answer_may_decide_on_several_later_steps(self):
        @workflow("chat")
        async def handler(ctx):
            if not ctx.resumed:
                await ctx.park("Refund?")
            await wait(ctx)
            for _ in range(2):
                if ctx.answer is True:
                    await pay(ctx)

        with self.assertNoLogs("danube_tasks"):
            TestContext(answer=True).run_sync(handler, replay=True)

    def test_only_a_resumed_workflow_warns(self):
        handler, _ = reading("resumed", wait)
        with self.assertNoLogs("danube_tasks"):
            TestContext(answer=True).run_sync(worker("chat")(handler))
            TestContext().run_sync(workflow("chat")(handler))
