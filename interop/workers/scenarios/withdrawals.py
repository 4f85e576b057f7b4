"""Withdrawing deferred tasks. A task's data lists its calls, in which a number defers a refund with that data."""

import asyncio

from danube_tasks import Client, TaskFailed
from danube_tasks.testing import local_broker
from lab import PATIENCE_S, POLL_S


async def a_withdrawn_task_is_not_published(lab):
    broker = await lab.stack.enter_async_context(local_broker())
    lab.broker = broker
    client = lab.client = await lab.stack.enter_async_context(Client(broker.url, timeout=PATIENCE_S))
    worker = await lab.worker("withdrawals")

    cancelled = await _waiting(lab, [1, 2, "withdraw", "wait"])
    failed = await _waiting(lab, [3, "withdraw", "wait"])
    deferred_again = await _waiting(lab, [4, "withdraw", 5, "wait"])
    successor = await _waiting(lab, [6, "continue", "withdraw", "wait"])
    later_successor = await _waiting(lab, [7, "withdraw", "continue", "withdraw", "wait"])
    retried = await _waiting(lab, [8, "wait", "pack", "withdraw", "wait"])
    await client.signal(retried, "go")
    blocking = await client.submit(f"{lab.queue}-blocking", 9)
    await lab.reaches(blocking, "parked")
    await _fail(lab, retried)
    await worker.prints(f"task {later_successor} withdraws `refund`, but has no deferred task of that name")
    lab.test.assertEqual(worker.output.count("has no deferred task"), 1)

    check = await lab.command("check", "withdrawals" + lab.package.extension, REFUNDS="payouts")
    lab.test.assertEqual(await check.ended(), 0)
    lab.test.assertIn(f"1 with a warning: has deferred `refund` to {lab.queue}-refunds", check.output)

    # The first retry keeps the withdrawal. The second drops it, and is cancelled while it waits before that place.
    await lab.retry(retried, "--from-step", "wait:go#2")
    retried = (await client.get(retried)).retried_as
    await _fail(lab, retried)
    await worker.kill()
    await broker.kill()
    await broker.start()
    for task in (cancelled, deferred_again, successor, later_successor, blocking):
        await client.cancel(task)
    await lab.retry(retried, "--from-step", "wait:go")
    retried = (await client.get(retried)).retried_as
    await lab.worker("withdrawals")
    await lab.reaches(retried, "parked")
    await client.cancel(retried)

    await _fail(lab, failed)
    await _fail(lab, await _waiting(lab, [10, "wait"]))
    refunds = []
    async with asyncio.timeout(PATIENCE_S), client.subscribe(f"{lab.queue}-refunds", "reader", start="earliest") as messages:
        async for message in messages:
            refunds.append(message.data)
            await message.ack()
            if {5, 8, 10} <= set(refunds):
                break
    lab.test.assertEqual(sorted(refunds), [5, 8, 10])


async def _waiting(lab, calls):
    """Submits a task, and returns its id or that of its successor once that waits."""
    task = await lab.client.submit(lab.queue, calls)
    if "continue" in calls:
        async with asyncio.timeout(PATIENCE_S):
            while not (successor := (await lab.client.get(task)).continued_as):
                await asyncio.sleep(POLL_S)
        task = successor
    await lab.reaches(task, "parked")
    return task


async def _fail(lab, task):
    await lab.client.signal(task, "go", "fail")
    with lab.test.assertRaises(TaskFailed):
        await lab.client.result(task, timeout=PATIENCE_S)
