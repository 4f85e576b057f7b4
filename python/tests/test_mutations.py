"""A replay test fails if a strict step takes an object that an earlier step has changed, because a worker would hold the task."""

import unittest
from dataclasses import dataclass, replace

from danube_tasks import Context, SyncContext, step, workflow
from danube_tasks.testing import Held, TestContext

COMPLAINT = 'not replay-safe: the strict step "payout" takes an object that the step "charge" has changed'


@dataclass
class Order:
    euros: int
    receipt: str = ""


class Gateway:
    def __init__(self) -> None:
        self.calls = 0

    def pay(self, euros: int) -> int:
        self.calls += 1
        return euros


def charge(order: Order) -> str:
    order.receipt = "paid"
    return order.receipt


@step(strict=True)
def payout(order: Order) -> str:
    return order.receipt


def run(handler, replay=True):
    ctx = TestContext({"euros": 12})
    ctx.signal("shipped", after="1d")
    return ctx.run_sync(workflow("orders", on_error="hold")(handler), replay=replay)


class ChangedInputs(unittest.TestCase):
    def test_it_fails_where_a_worker_would_hold(self):
        async def by_argument(ctx: Context[Order]):
            await ctx.step("charge", charge, ctx.data)
            await ctx.step("other", lambda: None)
            await ctx.step("payout", payout, ctx.data)
            await ctx.wait("shipped")

        def by_context(ctx: SyncContext[Order]):
            ctx.step("charge", lambda: charge(ctx.data))
            ctx.step("payout", payout, order=ctx.data)
            ctx.wait("shipped")

        for handler in (by_argument, by_context):
            with self.assertRaises(Held):
                run(handler, replay=False)
            with self.assertRaisesRegex(AssertionError, COMPLAINT):
                run(handler)

    def test_it_passes_where_a_worker_would_not(self):
        async def with_a_copy(ctx: Context[Order]):
            await ctx.step("charge", charge, replace(ctx.data))
            return await ctx.step("payout", payout, ctx.data)

        async def repeating_the_change(ctx: Context[Order]):
            ctx.data.receipt = await ctx.step("charge", charge, ctx.data)
            return await ctx.step("payout", payout, ctx.data)

        async def without_a_strict_step(ctx: Context[Order]):
            await ctx.step("charge", charge, ctx.data)
            return await ctx.step("payout", lambda order: order.receipt, ctx.data)

        async def with_a_client(ctx: Context[Order]):
            gateway = Gateway()
            await ctx.step("connect", Gateway.pay, gateway, 0)
            return await ctx.step("payout", step(strict=True)(Gateway.pay), gateway, 12)

        self.assertEqual(run(with_a_client), 12)
        self.assertEqual(run(with_a_copy), "")
        self.assertEqual(run(repeating_the_change), "paid")
        self.assertEqual(run(without_a_strict_step), "")
