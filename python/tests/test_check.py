"""The decisions of `danube-tasks check`, without a broker. `interop/workers` runs the command."""

import asyncio
import unittest
from contextlib import suppress
from types import SimpleNamespace

from danube_tasks import PermanentError, StepFailed, workflow
from danube_tasks._check.dry_run import replay
from danube_tasks._check.report import REASONS_SHOWN, Finding, Kind, Report
from danube_tasks._check.unfinished import Unfinished
from danube_tasks._wire import Message
from danube_tasks.testing import Parked, TestContext

RENAMED = "would run `charge_card`, but has not reached its recorded `charge`"


async def begun_by(handler):
    ctx = TestContext()
    with suppress(Parked, StepFailed):
        await ctx.run(workflow("orders")(handler))
    return ctx


async def findings(ctx, handler, state="parked", decorator=workflow):
    exported = SimpleNamespace(id=ctx.id, attempt=1, idempotency_key="key", state=state, message=Message())
    task = Unfinished(exported, ctx._store.entries, ctx._store.now, None)
    found = await asyncio.create_task(replay(decorator("orders")(handler), task))
    return [(finding.kind, finding.reason) for finding in found]


def order(step="charge", value_type=str):
    def handler(ctx):
        ctx.step(step, str)
        ctx.client.publish("events")
        ctx.wait("go", value_type=value_type)

    return handler


class Check(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        def handler(ctx):
            ctx.step("charge", str)
            ctx.wait("go")

        self.waiting = await begun_by(handler)

    async def test_a_def_handler_is_replayed(self):
        self.assertEqual(await findings(self.waiting, order()), [])
        self.assertEqual(await findings(self.waiting, order("charge_card")), [(Kind.HELD, RENAMED)])

    async def test_an_accepted_change_does_not_fail_the_check(self):
        self.waiting.accept(RENAMED)
        kinds = {kind for kind, _ in await findings(self.waiting, order("charge_card"))}
        self.assertLessEqual(kinds, {Kind.WARNING})

    async def test_a_signal_that_does_not_fit_fails_the_check_unless_the_old_code_has_skipped_it(self):
        self.waiting.signal("go", "text")
        for state, kind in (("waiting", Kind.MISFIT), ("parked", Kind.WARNING)):
            with self.assertLogs("danube_tasks"):
                found = await findings(self.waiting, order(value_type=int), state)
            self.assertEqual(found, [(kind, "a signal `go` does not fit its type")])

    async def test_a_removed_step_without_a_fingerprint_fails_the_check(self):
        self.waiting._store.entries[0].fingerprint = ""
        found = await findings(self.waiting, lambda ctx: ctx.wait("go"))
        self.assertEqual(found, [(Kind.HELD_LATER, "would continue, but has not reached its recorded `charge`")])

    async def test_a_new_question_before_the_recorded_calls_is_reported(self):
        found = await findings(self.waiting, lambda ctx: ctx.park("charge?"))
        self.assertEqual(found, [(Kind.HELD_LATER, "would continue, but has not reached its recorded `charge`")])

    async def test_a_handler_cannot_hide_that_it_has_needed_the_broker(self):
        def handler(ctx):
            with suppress(BaseException):
                ctx.client.get(ctx.id)
            order()(ctx)

        self.assertEqual([kind for kind, _ in await findings(self.waiting, handler)], [Kind.UNCHECKED])

    async def test_a_recorded_failure_is_no_finding(self):
        def decline():
            raise PermanentError("declined")

        async def handler(ctx):
            async with asyncio.TaskGroup() as group:
                group.create_task(ctx.step("charge", decline))

        failed = await begun_by(lambda ctx: ctx.step("charge", decline))
        self.assertEqual(await findings(failed, handler), [])

    def test_a_report_is_bounded_and_counts_each_task_once(self):
        report = Report("/default/orders", "fulfil")
        for number in range(1_000):
            report.add(f"orders@{number}", [Finding(Kind.HELD, f"pay\n{number}")] * 2)
        lines = report.text().splitlines()
        self.assertEqual(lines[1], f"  {1_000 - REASONS_SHOWN} would be held: other reasons")
        self.assertEqual(len(lines), 1 + 2 * (REASONS_SHOWN + 1))
        self.assertEqual(report.failed, 1_000)
