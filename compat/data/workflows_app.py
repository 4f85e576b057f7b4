"""Workflows with strict steps, patches and questions, whose tasks a release begins, and a later version finishes.

Each archive with these tasks has a copy. As a program, it records them at the broker whose URL it is given.
"""

import os
import sys
import time
from collections.abc import Callable

from danube_tasks import StepFailed, SyncClient, SyncContext, step, workflow

#: Each value names the version that has computed it, so a step that runs again is noticed.
VERSION = "released" if __name__ == "__main__" else "current"
FOR_EVER = "36000d"
#: The signals of the questions that this process has asked.
NOTIFIED: list[str] = []


def write(text: str) -> str:
    return f"{VERSION} {text}"


@step(strict=True)
def charge(item: str) -> str:
    return write(f"charge for {item}")


@workflow("purchases", on_error="hold")
def purchase(ctx: SyncContext[str]) -> list[str]:
    ctx.defer("refund", "refunds", ctx.data, on=["failed", "cancelled"])
    receipt = ctx.step("charge", charge, ctx.data)
    ctx.wait("shipped", timeout=FOR_EVER)
    ctx.withdraw_deferred("refund")
    ctx.wait("delivered", timeout=FOR_EVER)
    return [receipt, ctx.step("thank", write, "thanks")]


@step(strict=True, retries=0)
def send_money() -> str:
    if VERSION == "released":
        os._exit(0)
    return write("transfer")


@workflow("transfers")
def transfer(ctx: SyncContext[str]) -> str:
    try:
        return ctx.step("send", send_money)
    except StepFailed as failure:
        return failure.type


def notify(signal: str) -> None:
    NOTIFIED.append(signal)


def settle_claim(ctx: SyncContext[str], is_in_cents: bool) -> list[str]:
    amount = ctx.step("cents", write, "1200 cents") if is_in_cents else ctx.step("euros", write, "12 euros")
    is_approved = ctx.ask("approval", f"Pay {ctx.data}?", notify=notify, timeout=FOR_EVER, default=False)
    return [amount, ctx.step("answer", write, "payment" if is_approved else "rejection")]


@workflow("claims")
def unpatched_claim(ctx: SyncContext[str]) -> list[str]:
    return settle_claim(ctx, is_in_cents=False)


@workflow("claims")
def claim(ctx: SyncContext[str]) -> list[str]:
    """The next version of `unpatched_claim`."""
    return settle_claim(ctx, ctx.patched("cents"))


def wait_until(condition: Callable[[], object]) -> None:
    while not condition():
        time.sleep(0.1)


def wait_for_signal(client: SyncClient, task: str, signal: str) -> None:
    wait_until(lambda: signal in client.get(task).signals)


def submit_claim(client: SyncClient, name: str) -> str:
    task = client.submit("claims", name)
    wait_until(lambda: client.get(task).questions)
    return task


def record_purchases(client: SyncClient) -> None:
    with client.working(purchase):
        for item in ("paid", "shipped"):
            task = client.submit(purchase, item)
            wait_for_signal(client, task, "shipped")
        client.signal(task, "shipped")
        wait_for_signal(client, task, "delivered")


def record_claims(client: SyncClient) -> None:
    with client.working(unpatched_claim):
        submit_claim(client, "before the patch")
        replayed = submit_claim(client, "patch is false")
    with client.working(claim):
        client.resume(replayed)
        wait_until(lambda: any(entry.tag == "patch" for entry in client.steps(replayed)))
        wait_until(lambda: client.get(replayed).questions)
        submit_claim(client, "patch is true")
        answered = submit_claim(client, "answered")
    client.signal(answered, NOTIFIED[-1], False)


def record_interrupted_step(client: SyncClient) -> None:
    """Ends the process inside a strict step."""
    with client.working(transfer):
        client.result(client.submit(transfer, "interrupted"), timeout=120)
    raise AssertionError("the step has not run")


if __name__ == "__main__":
    with SyncClient(sys.argv[1]) as connected:
        for record in (record_purchases, record_claims, record_interrupted_step):
            record(connected)
