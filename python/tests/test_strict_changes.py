"""Edits, acceptances and retries that would run a strict step under another key, or under the key of another call."""

import asyncio
from contextlib import suppress

from danube_tasks import step, workflow
from danube_tasks._steps.entries import json_step
from danube_tasks._steps.fingerprint import fingerprint_of
from danube_tasks._steps.log import entry_for
from danube_tasks._steps.strict import START_VALUE
from danube_tasks._steps.targets import target_of
from danube_tasks.testing import Held, Parked
from support import soon
from test_holding import Crash
from test_payments import OTHER_ARGUMENTS, OTHER_FUNCTION, TAKEN_OVER, UNDER_OLD_KEY, Deploying, note, other, quote, quote_cents

MOVED = TAKEN_OVER + ", and run the recorded one as `capture`"
OTHER_TEXT = "would ask `refund` with another text than it has recorded"
USED_KEY = {"used_key": True}
MARKER = {"tag": "step"}


def calling(function, name="pay"):
    return lambda ctx: ctx.step(name, step(strict=True)(function), 12)


class StrictChanges(Deploying):
    async def accept(self, reason, *calls):
        self.assertEqual(await self.deploy(*calls), reason)
        self.ctx.accept(reason)

    def retry_with(self, *values):
        """Begins a task with the `again` entries that an operator's retry has kept of a payment of 12."""
        self.begin()
        for index, value in enumerate(values):
            entry = entry_for(json_step("again", "pay", value))
            entry.index = index
            entry.position = index + 1
            entry.is_workflow = True
            entry.fingerprint = self.fingerprint_of(12)
            self.ctx._store.entries.append(entry)

    def fingerprint_of(self, *arguments):
        return fingerprint_of(arguments, target=target_of(self.pay))

    async def test_a_displaced_function_does_not_run_under_another_name(self):
        await self.wait_after(self.strict(12))
        await self.accept(MOVED, calling(note), "go", self.strict(13, name="capture"))
        self.assertEqual(self.paid, [12])
        self.assertIsNone(await self.deploy(calling(note), "go", self.strict(13, name="capture")))
        self.assertEqual(self.paid, [12, 13])

    async def test_nor_in_a_step_that_has_begun_with_another_function(self):
        def crash(euros):
            raise Crash

        await self.deploy(self.strict(12), calling(crash, "capture"))
        self.assertEqual(await self.deploy(calling(note), self.plain(12, name="capture")), MOVED)
        self.assertEqual(self.paid, [12])

    async def test_an_interrupted_step_does_not_run_another_named_function(self):
        self.crashes = 1
        await self.deploy(self.strict(12))
        edited = (calling(note), self.strict(12, name="capture"))
        await self.accept(TAKEN_OVER + UNDER_OLD_KEY, *edited)
        for _ in range(2):
            self.assertEqual(await self.deploy(*edited), MOVED)
        self.assertEqual(self.paid, [12])

    async def test_it_may_run_an_edited_lambda(self):
        self.crashes = 1
        await self.deploy(self.strict(12))
        self.assertIsNone(await self.deploy(calling(lambda euros: self.paid.append(euros))))
        self.assertEqual(self.paid, [12, 12])

    async def test_finished_steps_may_exchange_the_names_of_their_functions(self):
        await self.wait_after(calling(note), calling(quote, "tip"))
        self.assertIsNone(await self.deploy(calling(quote), calling(note, "tip"), "go", self.plain(5, name="fee")))

    async def test_an_acceptance_covers_only_the_accepted_arguments(self):
        await self.deploy(self.strict(12), self.strict(20), "go")
        self.ctx.signal("go")
        accepted = (self.strict(13), self.strict(21), "go", other, "end")
        await self.accept(OTHER_ARGUMENTS, *accepted)
        for _ in range(2):
            self.assertIsNone(await self.deploy(*accepted))
        self.assertEqual([entry.name for entry in self.ctx.steps].count("accepted changes"), 1)
        self.ctx.signal("end")
        exchanged = (self.strict(21), self.strict(13), "go", other, "end")
        await self.accept(OTHER_ARGUMENTS, *exchanged)
        self.assertIsNone(await self.deploy(*exchanged))

    async def test_an_acceptance_is_used_up_even_if_another_change_holds_the_task(self):
        await self.wait_after(self.strict(12), self.strict(5, name="tip"))
        await self.accept(OTHER_ARGUMENTS, self.strict(13), self.strict(6, name="tip"), "go")
        self.assertIn("`tip`", await self.deploy(self.strict(13), self.strict(6, name="tip"), "go"))
        self.assertEqual(await self.deploy(self.strict(14), self.strict(5, name="tip"), "go"), OTHER_ARGUMENTS)

    async def test_an_acceptance_covers_only_the_accepted_text(self):
        def asking(text):
            return lambda ctx: ctx.ask("refund", text)

        self.ctx.answer_question("refund", True)
        await self.wait_after(asking("Refnud 900?"))
        self.ctx.answer_question("refund", True)
        await self.accept(OTHER_TEXT, asking("Refund 900?"), "go", "end")
        self.assertIsNone(await self.deploy(asking("Refund 900?"), "go", "end"))
        self.ctx.signal("end")
        self.assertEqual(await self.deploy(asking("Refund 90000?"), "go", "end", self.strict(90000)), OTHER_TEXT)
        self.assertIsNone(await self.deploy(asking("Refund 900?"), "go", "end", self.strict(900)))
        self.assertEqual(self.paid, [900])

    async def test_an_acceptance_covers_only_the_accepted_function(self):
        await self.wait_after(lambda ctx: ctx.patched("cents"), calling(quote_cents, "quote"))
        await self.accept(OTHER_FUNCTION, calling(quote, "quote"), "go", other, "end")
        self.assertIsNone(await self.deploy(calling(quote, "quote"), "go", other, "end"))
        self.ctx.signal("end")
        self.assertEqual(await self.deploy(calling(note, "quote"), "go", other, "end"), OTHER_FUNCTION)

    async def test_a_retry_runs_no_other_arguments_under_a_used_key(self):
        for kept in ([START_VALUE], [START_VALUE, MARKER], [USED_KEY]):
            for changed in (self.strict(13), self.plain(13)):
                self.retry_with(*kept)
                await self.accept(OTHER_ARGUMENTS + UNDER_OLD_KEY, changed, "go")
                self.assertEqual(self.paid, [])
                for _ in range(2):
                    self.assertIsNone(await self.deploy(changed, "go"))
                self.assertEqual(self.paid, [13])

    async def test_a_retry_runs_no_other_function_under_a_used_key(self):
        for function in (note, lambda euros: note(euros)):
            self.retry_with(USED_KEY)
            edited = (calling(function), self.strict(12, name="capture"))
            await self.accept(TAKEN_OVER + UNDER_OLD_KEY, *edited)
            self.assertNotIn("step", [entry.tag for entry in self.ctx._store.entries])
            for _ in range(2):
                self.assertEqual(await self.deploy(*edited), MOVED)
            self.assertEqual(self.paid, [])

    async def test_a_step_with_a_new_key_may_have_other_arguments(self):
        self.retry_with(MARKER)
        self.assertIsNone(await self.deploy(self.strict(13)))
        self.assertEqual(self.paid, [13])

    async def test_a_retry_does_not_run_a_renamed_step_under_another_key(self):
        self.retry_with(USED_KEY)
        renamed = self.strict(12, name="charge")
        await self.accept("would run the strict step `pay` as `charge`, which has another key", renamed)
        self.assertEqual(self.paid, [])
        self.assertIsNone(await self.deploy(renamed))
        self.assertEqual(self.paid, [12])

    async def test_a_used_key_affects_no_other_call(self):
        for calls in ([], [other], [self.strict(13, name="charge")], [other, self.strict(12, retries=0)]):
            self.retry_with(USED_KEY)
            with self.assertNoLogs("danube_tasks"):
                self.assertIsNone(await self.deploy(*calls))

    async def test_the_reason_says_which_argument_differs(self):
        await self.wait_after(self.strict("ann", 12))
        reason = OTHER_ARGUMENTS + " (number 2 of those that are compared)"
        self.assertEqual(await self.deploy(self.strict("ann", 13), "go"), reason)

    async def test_a_step_that_an_older_worker_has_finished_is_compared_with_its_start(self):
        await self.wait_after(self.strict())
        self.ctx._store.entries[1].fingerprint = self.fingerprint_of("the context")
        self.assertEqual(await self.deploy(self.strict(13), "go"), OTHER_ARGUMENTS)
        self.assertIsNone(await self.deploy(self.strict(), "go"))


class BlockingStrictChanges(StrictChanges):
    """The same cases in a `def` handler."""

    def pay(self, *arguments):
        self.paid.append(arguments[-1] if arguments else None)
        if self.crashes:
            self.crashes -= 1
            raise Crash

    async def deploy(self, *calls):
        def handler(ctx):
            for call in calls:
                if isinstance(call, str):
                    ctx.wait(call)
                else:
                    call(ctx)

        try:
            with suppress(Crash):
                await soon(self.ctx.run(workflow("orders")(handler)))
        except Held as held:
            return held.reason
        except Parked:
            pass
        return None


class Branches(Deploying):
    async def test_a_displaced_function_does_not_run_in_a_branch_that_began_first(self):
        await self.deploy(self.strict(12))
        reason = await self.deploy(lambda ctx: asyncio.gather(self.strict(12, name="capture")(ctx), calling(note)(ctx)))
        self.assertEqual(reason, MOVED)
        self.assertEqual(self.paid, [12])
