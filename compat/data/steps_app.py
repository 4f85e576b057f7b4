"""Durable handlers whose tasks a release begins, and a later version finishes. Each archive with steps has a copy.

As a program, it records those tasks at the broker whose URL it is given.
"""

import sys
import time

from danube_tasks import PermanentError, SyncClient, SyncContext, worker

#: Each value names the version that has computed it, so a step that runs again is noticed.
VERSION = "released" if __name__ == "__main__" else "current"


def write(ctx: SyncContext[str], text: str) -> str:
    ctx.emit(f"{VERSION} {text}")
    return f"{VERSION} {text}"


@worker("searches")
def search(ctx: SyncContext[str]) -> str:
    if ctx.data == "slow":
        ctx.wait("go")
    return f"{VERSION} {ctx.data}"


@worker("agents")
def agent(ctx: SyncContext[str]) -> list[str]:
    plan = ctx.step("plan", write, ctx, "plan")
    found = ctx.join(ctx.spawn_many("ask", search, ["quick", ctx.data]))
    if ctx.data == "sleepy":
        ctx.sleep("rest", "36000d")
    approval = ctx.wait("approval", timeout="36000d")
    return [plan, *found, approval, ctx.step("report", write, ctx, "report")]


def decline() -> None:
    raise PermanentError("the card was declined")


@worker("orders")
def order(ctx: SyncContext[str]) -> None:
    ctx.step("reserve", write, ctx, "reservation")
    ctx.join(ctx.spawn_many("check", search, ["stock"]))
    ctx.step("charge", decline)


def wait_for(client: SyncClient, task: str, state: str, outcomes: int) -> None:
    """Waits until a task has that state and that many outcomes of children, and its log has stopped growing."""
    earlier = -1
    while True:
        entries = client.steps(task)
        has_outcomes = sum(entry.kind == "outcome" for entry in entries) == outcomes
        if has_outcomes and len(entries) == earlier and client.get(task).state == state:
            return
        earlier = len(entries)
        time.sleep(2)


def record(client: SyncClient) -> None:
    with client.working(agent, search, order):
        finished = client.submit(agent, "finished")
        client.signal(finished, "approval", "yes")
        client.result(finished, timeout=120)
        wait_for(client, client.submit(agent, "unapproved"), "parked", outcomes=2)
        wait_for(client, client.submit(agent, "slow"), "parked", outcomes=1)
        wait_for(client, client.submit(agent, "sleepy"), "parked", outcomes=2)
        wait_for(client, client.submit(order, "dead"), "dead_lettered", outcomes=1)
    client.signal(client.submit(agent, "unstarted"), "approval", "early", id="first")


if __name__ == "__main__":
    with SyncClient(sys.argv[1]) as connected:
        record(connected)
