"""Continues saved logs in a test context, and records how each ends. An argument is the JSON of the context's options."""

import json
import sys

from danube_tasks import workflow
from danube_tasks.testing import Parked, TestContext
from observed import record


@workflow("orders")
async def order(ctx):
    receipt = await ctx.step("charge", lambda: "charged again")
    packed = await ctx.join(await ctx.spawn("pack", "packing"))
    await ctx.sleep("nap", "1d")
    return [ctx.id, ctx.data, receipt, packed, await ctx.wait("go")]


for options in map(json.loads, sys.argv[1:]):
    try:
        record("end", value=TestContext(**options, signals={"go": 1}).run_sync(order))
    except (Exception, Parked) as error:
        record("end", value=str(error))
