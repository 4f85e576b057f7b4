"""An order with `on_error="hold"`. With `DEPLOY=broken`, its code has a bug after the wait."""

import importlib
import os
import signal
from typing import Any

from danube_tasks import Context, SyncContext, workflow
from observed import QUEUE, record

IS_BROKEN = os.environ.get("DEPLOY") == "broken"

if "SENTRY" in os.environ:
    importlib.import_module("sdk_sentry")


def effect(name: str) -> str:
    record("ran", step=name)
    return name


def receipt_for(order: dict[str, Any]) -> str:
    if "CRASH" in os.environ:
        os.kill(os.getpid(), signal.SIGKILL)
    if IS_BROKEN:
        raise TypeError("no customer")
    return f"{order['euros']} EUR"


async def fulfil(ctx: Context[Any]) -> str:
    await ctx.defer("refund", f"{QUEUE}-refunds", ctx.data, on=["failed", "cancelled"])
    await ctx.step("charge", effect, "charge")
    await ctx.wait("delivered")
    return await ctx.step("mail", effect, receipt_for(ctx.data))


def fulfil_blocking(ctx: SyncContext[Any]) -> str:
    ctx.defer("refund", f"{QUEUE}-refunds", ctx.data, on=["failed", "cancelled"])
    ctx.step("charge", effect, "charge")
    ctx.wait("delivered")
    return ctx.step("mail", effect, receipt_for(ctx.data))


orders = workflow(QUEUE, retries=2, backoff=0.01, on_error="hold")(fulfil_blocking if "BLOCKING" in os.environ else fulfil)
