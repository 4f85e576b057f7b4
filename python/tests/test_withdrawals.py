"""`withdraw_deferred` in replays, deploys and successors. The shared scenarios cover the broker and the deploy check."""

from unittest.mock import patch

from danube_tasks import PermanentError, workflow
from danube_tasks._steps import once
from danube_tasks._steps.deferrals import Deferrals
from danube_tasks._wire import StepEntry
from danube_tasks.testing import TestContext
from test_payments import OTHER_ARGUMENTS, Deploying, other


def defer(data, name="refund"):
    return lambda ctx: ctx.defer(name, "refunds", data)


def withdraw(ctx):
    return ctx.withdraw_deferred("refund")


def published(ctx):
    return [task.data for task in ctx.submitted]


class Withdrawals(Deploying):
    async def test_it_withdraws_each_earlier_use_of_the_name(self):
        @workflow("orders")
        async def fulfil(ctx):
            for call in (defer(1), defer(2), defer(3, "refunds"), withdraw, defer(4)):
                await call(ctx)
            raise PermanentError("no stock")

        @workflow("orders")
        def fulfil_blocking(ctx):
            for call in (defer(1), defer(2), defer(3, "refunds"), withdraw, defer(4)):
                call(ctx)
            raise PermanentError("no stock")

        with patch.object(once, "_reported", set()), self.assertLogs("danube_tasks") as logs:
            for handler in (fulfil, fulfil_blocking):
                ctx = TestContext()
                with self.assertRaises(PermanentError):
                    await ctx.run(handler, replay=True)
                self.assertEqual(published(ctx), [3, 4])
        (line,) = logs.output
        self.assertIn("withdraws all 2 tasks named `refund`, which have different data; give each its own name", line)

    async def test_equal_data_and_other_names_get_no_warning(self):
        with patch.object(once, "_reported", set()), self.assertNoLogs("danube_tasks"):
            await self.deploy(defer(1), defer(1), defer(2, "release"), withdraw, defer(3), withdraw)
        self.assertEqual(published(self.ctx), [2])

    async def test_an_accepted_rename_warns_of_the_task_that_stays_armed(self):
        await self.wait_after(defer(1, "undo"), other)
        renamed = (defer(1), other, "go", withdraw)
        self.ctx.accept(await self.deploy(*renamed))
        with self.assertLogs("danube_tasks") as logs:
            self.assertIsNone(await self.deploy(*renamed))
        at_defer, at_withdrawal = logs.output
        self.assertIn("defers `refund`, and its recorded `undo` stays armed", at_defer)
        self.assertIn("withdraws `refund`, but its code has skipped the deferred `undo`, which stays armed", at_withdrawal)
        self.assertEqual(published(self.ctx), [1])

    async def test_a_rename_that_withdraws_the_old_name_leaves_nothing_armed(self):
        await self.wait_after(defer(1, "undo"), other)
        renamed = (defer(1), other, "go", lambda ctx: ctx.withdraw_deferred("undo"), withdraw)
        self.ctx.accept(await self.deploy(*renamed))
        with self.assertLogs("danube_tasks") as logs:
            self.assertIsNone(await self.deploy(*renamed))
        self.assertEqual(len(logs.output), 1)
        self.assertEqual(published(self.ctx), [])

    async def test_it_warns_once_if_nothing_is_deferred(self):
        with self.assertLogs("danube_tasks") as logs:
            await self.wait_after(withdraw, defer(1))
            await self.deploy(withdraw, defer(1), "go")
        self.assertEqual(len(logs.output), 1)
        self.assertIn("withdraws `refund`, but has no deferred task of that name", logs.output[0])
        self.assertEqual(published(self.ctx), [1])

    async def test_a_successor_withdraws_what_it_has_inherited(self):
        await self.deploy(defer(1), defer(2, "release"), lambda ctx: ctx.continue_with(None))
        self.ctx = self.ctx.successor
        with self.assertNoLogs("danube_tasks"):
            await self.deploy(withdraw, defer(3), lambda ctx: ctx.continue_with(None))
        self.ctx = self.ctx.successor
        await self.deploy()
        self.assertEqual(published(self.ctx), [2, 3])

    async def test_an_added_call_is_held_and_then_spares_later_tasks(self):
        await self.wait_after(defer(1), other, defer(2))
        changed = (defer(1), withdraw, other, defer(2), "go")
        reason = "would withdraw `refund`, but has not reached its recorded `other`"
        self.assertEqual(await self.deploy(*changed), reason)
        self.ctx.accept(reason)
        with self.assertNoLogs("danube_tasks"):
            self.assertIsNone(await self.deploy(*changed))
        self.assertEqual(published(self.ctx), [2])

    async def test_a_removed_call_stays_in_effect(self):
        await self.deploy(defer(1), withdraw, "go")
        self.assertEqual(
            await self.deploy(defer(1), other), "would run `other`, but has not reached its recorded withdraw `refund`"
        )
        self.ctx.signal("go")
        self.assertIsNone(await self.deploy(defer(1), "go", defer(2)))
        self.assertEqual(published(self.ctx), [2])

    async def test_a_call_does_not_take_the_entry_of_a_removed_one(self):
        await self.wait_after(defer(1), withdraw, defer(2))
        self.assertIsNone(await self.deploy(defer(1), defer(2), "go", withdraw, "end"))
        self.ctx.signal("end")
        self.assertIsNone(await self.deploy(defer(1), defer(2), "go", withdraw, "end"))
        self.assertEqual(published(self.ctx), [])

    async def test_it_withdraws_a_task_whose_defer_was_removed(self):
        await self.wait_after(defer(1))
        self.assertIsNone(await self.deploy("go", withdraw))
        self.assertEqual(published(self.ctx), [])

    async def test_a_task_that_is_held_withdraws_nothing(self):
        await self.wait_after(defer(1), self.strict(12))
        reason = "would withdraw `refund`, but has not reached its recorded `pay`"
        self.assertEqual(await self.deploy(defer(1), "go", withdraw), reason)
        self.assertEqual(await self.deploy(defer(1), self.strict(13), "go", withdraw), OTHER_ARGUMENTS)
        self.assertIsNone(await self.deploy(defer(1), self.strict(12), "go"))
        self.assertEqual(published(self.ctx), [1])

    def test_a_new_task_adds_to_no_withdrawn_one(self):
        deferrals = Deferrals([StepEntry(tag="void", name="refund", fingerprint="old", on=["failed"])])
        self.assertTrue(deferrals.adds_to_inherited("refund", "new"))
        deferrals.add(StepEntry(tag="withdraw", name="refund", withdraws=["refund"]))
        self.assertFalse(deferrals.adds_to_inherited("refund", "new"))
