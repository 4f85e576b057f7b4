"""A LangGraph run as a task. Where the graph calls `interrupt` the task asks a person, and holds no worker until then.

The graph runs from its start on each delivery, and its nodes get the recorded values of their steps. Needs `pip install langgraph`.
"""

import asyncio
from functools import partial
from typing import TypedDict

from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, StateGraph
from langgraph.types import Command, interrupt

from danube_tasks import Client, Context, current_task, workflow
from danube_tasks.testing import local_broker


class Refund(TypedDict, total=False):
    order: int
    amount: int
    approved: bool


def estimate(order: int) -> int:
    print(f"assessing order {order}")
    return 120


async def assess(state: Refund) -> Refund:
    # After the `interrupt`, LangGraph runs this node again. In a workflow, the step then returns the same amount.
    amount = await current_task().step("assess", estimate, state["order"])
    answer = interrupt({"name": "approval", "text": f"refund {amount} EUR for order {state['order']}?"})
    return {"amount": amount, "approved": answer is True}


async def pay(state: Refund) -> Refund:
    await current_task().step("pay", print, f"paid {state['amount']} EUR" if state["approved"] else "declined")
    return {}


GRAPH = StateGraph(Refund).add_sequence([assess, pay]).add_edge(START, "assess")


def notify(text: str, signal: str) -> None:
    print("a person is asked:", text)


@workflow("refunds", concurrency=4)
async def refund(ctx: Context) -> None:
    graph, config = GRAPH.compile(checkpointer=InMemorySaver()), {"configurable": {"thread_id": ctx.id}}
    state = await graph.ainvoke(ctx.data, config)
    while questions := state.get("__interrupt__"):
        # Parallel nodes interrupt in any order, so each names a question of its own.
        answers = {}
        for question in sorted(questions, key=lambda question: question.value["name"]):
            name, text = question.value["name"], question.value["text"]
            answers[question.id] = await ctx.ask(name, text, notify=partial(notify, text), timeout="3d", default=False)
        state = await graph.ainvoke(Command(resume=answers), config)


async def work_until(client: Client, task: str, state: str) -> None:
    async with client.working(refund):
        while (await client.get(task)).state != state:
            await asyncio.sleep(0.05)


async def main() -> None:
    async with local_broker() as broker, Client(broker.url) as client:
        task = await client.submit("refunds", {"order": 7})
        await work_until(client, task, "parked")
        (question,) = (await client.get(task)).questions
        print("the worker is gone, and the broker crashes")
        await broker.kill()
        await broker.start()
        await client.signal(task, question.signal, True)
        await work_until(client, task, "done")


if __name__ == "__main__":
    asyncio.run(main())
