"""The sessions of the soak for steps. A message says whether its task then stays, continues or ends."""

import asyncio
import secrets
from typing import Any

from danube_tasks import Context, workflow
from observed import QUEUE, record

SESSIONS = f"{QUEUE}-sessions"


def note(ctx: Context[Any], what: str, value: Any, position: int = 0) -> None:
    record(what, ctx, session=ctx.data["session"], chain=ctx.data.get("chain", ctx.id), position=position, value=value)


async def think() -> str:
    await asyncio.sleep(0.005)
    return secrets.token_hex(6)


@workflow(SESSIONS, concurrency=16)
async def session(ctx: Context[Any]) -> Any:
    if ctx.parent_end:
        return note(ctx, "deferred", f"{ctx.parent_end.task} {ctx.parent_end.state}")
    state = {"chain": ctx.id, "applied": 0, **ctx.data}
    note(ctx, "began", {"name": ctx.task_name, "opener": state["opener"]}, state["applied"])
    if state["chain"] == ctx.id:
        await ctx.defer("close", SESSIONS, state)
    while message := await ctx.wait("message", timeout=state["idle"], default=None):
        note(ctx, "applied", {"id": message["id"], "answer": await ctx.step("think", think)}, state["applied"])
        state["applied"] += 1
        if message["next"] == "end":
            break
        if message["next"] == "continue" or await ctx.should_continue():
            note(ctx, "left", "continue", state["applied"])
            return await ctx.continue_with(state)
    note(ctx, "left", "end", state["applied"])
    return ctx.id
