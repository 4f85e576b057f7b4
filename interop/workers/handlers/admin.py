"""Workflows to administer, and a worker that makes a scenario's calls with this package's client."""

import asyncio
from typing import Any

from danube_tasks import Context, PermanentError, SyncClient, SyncContext, TaskInfo, TaskPage, worker, workflow
from observed import DIRECTORY, QUEUE


def plain(value: Any) -> Any:
    if isinstance(value, list):
        return [plain(each) for each in value]
    if isinstance(value, TaskPage):
        return {"tasks": plain(value.tasks), "next_cursor": value.next_cursor}
    if isinstance(value, TaskInfo):
        return {name: getattr(value, name) for name in ("id", "key", "signals", "has_unnamed_signals")}
    return value


@worker(f"{QUEUE}-calls", retries=0)
def call(ctx: SyncContext[Any]) -> Any:
    with SyncClient(**ctx.data["connection"], timeout=90) as client:
        return plain(getattr(client, ctx.data["method"])(ctx.data["target"], **ctx.data["options"]))


@workflow(f"{QUEUE}-waits")
async def wait(ctx: Context[list[str]]) -> None:
    await asyncio.gather(*map(ctx.wait, ctx.data))


def ship() -> None:
    if not (DIRECTORY / "stocked").exists():
        raise PermanentError("out of stock")


@workflow(QUEUE)
def order(ctx: SyncContext[None]) -> None:
    ctx.step("charge", lambda: None)
    ctx.defer("refund", f"{QUEUE}-refunds", None, on="failed")
    ctx.step("ship", ship)
