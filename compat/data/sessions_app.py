"""Workflows whose tasks a release begins, and a later version finishes. Each archive `sessions` has a copy.

As a program, it records those tasks at the broker whose URL it is given.
"""

import sys
import time
from collections.abc import Callable

from danube_tasks import SyncClient, SyncContext, worker, workflow

#: Each value names the version that has computed it, so a step that runs again is noticed.
VERSION = "released" if __name__ == "__main__" else "current"
FOR_EVER = "36000d"


def write(text: str) -> str:
    return f"{VERSION} {text}"


@worker("invoices")
def invoice(ctx: SyncContext[str]) -> str:
    return write(ctx.data)


@workflow("chats")
def chat(ctx: SyncContext[list[str]]) -> list[str]:
    """Continues after its second message, and ends at an empty one."""
    history = ctx.data
    if not history:
        ctx.defer("archive", "archives", ctx.task_name)
    while text := ctx.wait("message", timeout=FOR_EVER):
        history = [*history, ctx.step("answer", write, text)]
        if len(history) == 2:
            return ctx.continue_with(history)
    return history


@workflow("orders")
def order(ctx: SyncContext[str]) -> list[str]:
    ctx.defer("refund", "refunds", ctx.data, on=["failed", "cancelled"])
    ctx.defer("receipt", "receipts", ctx.data, on=["done"])
    return [ctx.step("charge", write, "charge"), ctx.wait("shipped", timeout=FOR_EVER)]


@workflow("payments")
def payment(ctx: SyncContext[str]) -> list[str]:
    return [ctx.step("charge", write, "charge"), ctx.wait("approval", timeout=FOR_EVER)]


@workflow("payments")
def renamed_payment(ctx: SyncContext[str]) -> list[str]:
    """The next version of `payment`, which holds its tasks."""
    return [ctx.step("charge_card", write, "charge"), ctx.wait("approval", timeout=FOR_EVER)]


def wait_until(condition: Callable[[], object]) -> None:
    while not condition():
        time.sleep(0.1)


def wait_for_park(client: SyncClient, task: str, steps: int) -> None:
    """Waits until a task is parked with that many values of `write` in its log."""
    wait_until(lambda: sum(entry.tag == "step" for entry in client.steps(task)) == steps)
    wait_until(lambda: client.get(task).state == "parked")


def record_names(client: SyncClient) -> None:
    with client.working(invoice):
        client.result(client.submit(invoice, "first", task_name="finished"), timeout=120)
    client.submit(invoice, "second", task_name="waiting")


def record_sessions(client: SyncClient) -> None:
    waiting, continued, ended = (chat.named(name) for name in ("waiting", "continued", "ended"))
    with client.working(chat):
        client.signal(waiting, "message", "one", start=[])
        wait_for_park(client, "/default/chats@0", steps=1)

        client.signal(continued, "message", "one", start=[], id="first")
        client.signal(continued, "note", "passed on")
        client.signal(continued, "message", "two")
        wait_until(lambda: client.get("/default/chats@1").continued_as)
        client.signal(continued, "message", "three")
        wait_for_park(client, "/default/chats@2", steps=1)

        client.signal(ended, "message", "one", start=[])
        client.signal(ended, "note", "never taken")
        client.signal(ended, "message", "")
        client.result(ended, timeout=120)


def record_deferrals(client: SyncClient) -> None:
    with client.working(order):
        for name in ("to ship", "to cancel", "cancelled"):
            task = client.submit(order, name)
            wait_for_park(client, task, steps=1)
    client.cancel(task)


def record_holds(client: SyncClient) -> None:
    with client.working(payment):
        tasks = [client.submit(payment, name) for name in ("to accept", "to roll back")]
        for task in tasks:
            wait_for_park(client, task, steps=1)
    for task in tasks:
        client.signal(task, "approval", "yes")
    with client.working(renamed_payment):
        wait_until(lambda: len(client.tasks("payments", state="held")) == len(tasks))


if __name__ == "__main__":
    with SyncClient(sys.argv[1]) as connected:
        for record in (record_names, record_sessions, record_deferrals, record_holds):
            record(connected)
