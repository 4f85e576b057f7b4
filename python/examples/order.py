"""An order with a payment and its compensation.

The first order ships. The second needs an approval, and is then out of stock. The third is cancelled.
"""

import asyncio
from dataclasses import dataclass

from danube_tasks import Client, Context, PermanentError, TaskFailed, step, worker, workflow
from danube_tasks.testing import local_broker


@dataclass
class Order:
    number: int
    item: str
    euros: int


class Provider:
    """A stand-in for a payment provider. The first response to each charge is lost."""

    def __init__(self) -> None:
        self.keys: set[str | None] = set()
        self.paid: dict[int, int] = {}
        self.voided: set[int] = set()

    def charge(self, order: Order, idempotency_key: str | None) -> str:
        if order.number in self.voided:
            raise PermanentError(f"order {order.number} is void")
        if idempotency_key not in self.keys:
            self.keys.add(idempotency_key)
            self.paid[order.number] = self.paid.get(order.number, 0) + order.euros
            print(f"order {order.number}: charged {order.euros} EUR")
            raise ConnectionError("the response was lost")
        return f"receipt-{order.number}"

    def void(self, order: Order) -> int:
        """Refunds what was paid, if anything. It also stops a charge that is still under way when its order is cancelled."""
        self.voided.add(order.number)
        return self.paid.pop(order.number, 0)


provider = Provider()


# A strict step holds its task if a deploy skips it or changes its arguments.
@step(strict=True, retries=5, backoff=0.1, timeout="30s")
async def charge(ctx: Context[Order], order: Order) -> str:
    # Every try has the same key, so the customer pays once.
    return provider.charge(order, idempotency_key=ctx.step_key)


def pack(order: Order) -> None:
    if order.item == "steamboat":
        raise PermanentError("out of stock")


def mail_manager(signal: str) -> None:
    """A real mail would link to a page that answers with this signal. The console can answer too."""
    print("the manager has mail")


@worker("refunds", retries=20)
async def refund(ctx: Context[Order]) -> None:
    print(f"order {ctx.data.number}: refunded {provider.void(ctx.data)} EUR")


# A bug in this handler holds the order until a deploy fixes it. Failing would refund an order that may have shipped.
@workflow("orders", on_error="hold")
async def fulfil(ctx: Context[Order]) -> str:
    if ctx.data.euros > 500:
        # The answer counts only for this question, however often or late it is sent.
        question = f"Charge {ctx.data.euros} EUR for a {ctx.data.item}?"
        if not await ctx.ask("large order", question, notify=mail_manager, timeout="3d", default=False):
            return "declined"
    # This precedes the charge, because one that fails or is interrupted may still have taken the money.
    await ctx.defer("refund", refund, ctx.data, on=("failed", "cancelled"))
    receipt = await ctx.step("charge", charge, ctx, ctx.data)
    await ctx.step("pack", pack, ctx.data)
    parcel = await ctx.wait("shipped", timeout="14d")
    # The order has shipped, so a later failure or cancellation must not refund it.
    await ctx.withdraw_deferred("refund")
    return f"{receipt}, {parcel}"


async def approve(client: Client, task: str) -> None:
    while not (questions := (await client.get(task)).questions):
        await asyncio.sleep(0.05)
    print("the manager approves:", questions[0].text)
    await client.signal(task, questions[0].signal, True)


async def wait_for_refund(order: int) -> None:
    while order not in provider.voided:
        await asyncio.sleep(0.05)


async def main() -> None:
    async with local_broker() as broker, Client(broker.url) as client, client.working(fulfil, refund):
        task = await client.submit(fulfil, Order(1, "map", 12))
        await client.signal(task, "shipped", "parcel 77")
        print("order 1:", await client.result(task))

        task = await client.submit(fulfil, Order(2, "steamboat", 900))
        await approve(client, task)
        try:
            await client.result(task)
        except TaskFailed:
            await wait_for_refund(2)

        task = await client.submit(fulfil, Order(3, "paddle", 40))
        while "pack" not in [entry.name for entry in await client.steps(task)]:
            await asyncio.sleep(0.05)
        await client.cancel(task)
        await wait_for_refund(3)

    print("paid:", provider.paid)


if __name__ == "__main__":
    asyncio.run(main())
