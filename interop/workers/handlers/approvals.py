"""Workflows that wait for an approval. `replays/record_approvals.py` begins their tasks on a release's package.

As a program, it approves the tasks in the files that it is given, and prints their results.
"""

import json
import os
import sys
from typing import Any

from danube_tasks import Context, workflow
from danube_tasks.pydantic_ai import DanubeDurability
from danube_tasks.testing import TestContext
from pydantic_ai import Agent, Tool
from pydantic_ai.messages import ModelMessage, ModelResponse, TextPart, ToolCallPart, ToolReturnPart
from pydantic_ai.models.function import AgentInfo, FunctionModel

#: Each value names the version that has computed it, so a step that runs again is noticed.
VERSION = os.environ.get("VERSION", "current")


def quote(euros: int) -> str:
    return f"{VERSION} {euros} euros"


def cents(euros: int) -> str:
    return f"{VERSION} {100 * euros} cents"


def notify(ctx: Context[Any], person: str) -> str:
    return f"{VERSION} {person}"


def ask(ctx: Context[Any]) -> str:
    return f"approve {ctx.step_key}"


def pay(amount: str) -> str:
    return f"{VERSION} payment of {amount}"


async def refund(ctx: Context[int], is_in_cents: bool) -> list[Any]:
    amount = await ctx.step("quote", cents if is_in_cents else quote, ctx.data)
    notified = [await ctx.step("notify", notify, ctx, person) for person in ("ann", "bob")]
    is_approved = await ctx.wait(await ctx.step("ask", ask, ctx), timeout="3d", default=False)
    return [*notified, is_approved and await ctx.step("pay", pay, amount)]


@workflow("refunds")
async def unpatched(ctx: Context[int]) -> list[Any]:
    return await refund(ctx, is_in_cents=False)


@workflow("refunds")
async def patched(ctx: Context[int]) -> list[Any]:
    return await refund(ctx, await ctx.patched("cents"))


def answer(messages: list[ModelMessage], info: AgentInfo) -> ModelResponse:
    last = messages[-1].parts[-1]
    if isinstance(last, ToolReturnPart):
        return ModelResponse([TextPart(str(last.content))])
    return ModelResponse([ToolCallPart("pay", {"amount": quote(12)}, tool_call_id="call-1")])


agent = Agent(
    FunctionModel(answer),
    name="clerk",
    tools=[Tool(pay, requires_approval=True)],
    capabilities=[DanubeDurability(approval_timeout="3d")],
)


@workflow("agents")
async def clerk(ctx: Context[int]) -> str:
    return (await agent.run(f"Refund {ctx.data} euros")).output


def approve(file: str) -> Any:
    with open(file) as opened:
        saved = json.load(opened)
    ctx = TestContext(log=file)
    ctx.signal(saved["signal"], True)
    return ctx.run_sync(clerk if saved["case"] == "agent" else patched)


if __name__ == "__main__":
    print(json.dumps([approve(file) for file in sys.argv[1:]]))
