"""Runs generated code on a release's package, for `replays/record.py`. A task's result is what each call has got."""

import itertools
from typing import Any

from danube_tasks import Context, PermanentError, worker, workflow
from interpreter import CHILDREN, Interpreter, Node
from observed import QUEUE, record

numbers = itertools.count(1)


class World:
    def __init__(self, ctx: Context[Any]) -> None:
        self.ctx = ctx
        self.values: dict[str, str] = {}

    def run(self, node: Node, key: str) -> dict[str, Any]:
        return {"token": f"<{node['call']} {next(numbers)}>", "is_down": False, "pause_ms": 0}

    def waits(self, node: Node) -> None:
        record("waits", self.ctx, node=node)

    def got(self, node: Node, text: str) -> None:
        self.values[node["call"]] = text


@workflow(QUEUE, concurrency=8, retries=0)
async def main(ctx: Context[Any]) -> dict[str, str]:
    world = World(ctx)
    await Interpreter(ctx, world, "1s").run(ctx.data)
    return world.values


@worker(CHILDREN)
def child(ctx: Context[Any]) -> str:
    token = f"<{ctx.data['call']} {next(numbers)}>"
    if ctx.data["mode"]:
        raise PermanentError(token)
    return token
