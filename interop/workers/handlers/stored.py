"""The agent of `compat/data/steps_app.py`, under the decorator that `DECORATOR` names."""

import os

import danube_tasks
from danube_tasks import SyncContext

decorator = getattr(danube_tasks, os.environ["DECORATOR"])


def write(text: str) -> str:
    return f"current {text}"


@decorator("searches")
def search(ctx: SyncContext[str]) -> str:
    if ctx.data == "slow":
        ctx.wait("go")
    return write(ctx.data)


@decorator("agents")
def agent(ctx: SyncContext[str]) -> list[str]:
    plan = ctx.step("plan", write, "plan")
    found = ctx.join(ctx.spawn_many("ask", search, ["quick", ctx.data]))
    if ctx.data == "sleepy":
        ctx.sleep("rest", "36000d")
    approval = ctx.wait("approval", timeout="36000d")
    return [plan, *found, approval, ctx.step("report", write, "report")]
