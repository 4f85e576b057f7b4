"""Runs the code that `replays/programs.py` generates, through the public API. `world` has the effects and sees the values."""

import asyncio
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from danube_tasks import ChildFailed, PermanentError, StepFailed, WaitTimeout, step

Node = dict[str, Any]
Block = list[Node]

CHILDREN = "/default/children"
ITEMS = ["a", "b", "c"]


class Outage(Exception):
    pass


FAILURES = (Outage, StepFailed, WaitTimeout, ChildFailed)


def list_items() -> set[str]:
    return set(ITEMS)


def end_step(node: Node, effect: dict[str, Any]) -> Any:
    if effect["is_down"]:
        raise Outage(effect["token"])
    if node["mode"] == "fails_permanently":
        raise PermanentError(effect["token"])
    return effect["token"]


def as_written(node: Node, function: Callable[..., Any]) -> Any:
    """Gives a step's function its name, or wraps it in a `lambda` that calls it by that name, and adds its options."""
    name = function.__qualname__ = node.get("function", "effect")
    if node.get("is_anonymous"):
        function = eval(f"lambda *args: {name}(*args)", {name: function})
    return step(**node["options"])(function) if node.get("options") else function


def text_of(error: StepFailed | ChildFailed | WaitTimeout) -> str:
    if isinstance(error, WaitTimeout):
        return "timeout"
    return "interrupted" if error.type == "StepInterrupted" else str(error)


class Interpreter:
    """For an `async def` handler. `duration` is that of each sleep and timeout."""

    def __init__(self, ctx: Any, world: Any, duration: str) -> None:
        self.ctx = ctx
        self.world = world
        self.duration = duration
        self.latest: dict[str, Node] = {}

    async def run(self, block: Block) -> None:
        for node in block:
            if node.get("reports"):
                await self.call("progress", node["name"])
            if late_ms := node.get("late_ms"):
                await self.pause(late_ms / 1000)
            await getattr(self, f"run_{node['kind']}")(node)

    async def pause(self, duration_s: float) -> None:
        await asyncio.sleep(duration_s)

    async def call(self, method: str, *args: Any, **options: Any) -> Any:
        return await getattr(self.ctx, method)(*args, **options)

    async def observe(self, node: Node, method: str, *args: Any, **options: Any) -> Any:
        try:
            value = await self.call(method, *args, **options)
        except (StepFailed, ChildFailed, WaitTimeout) as error:
            self.world.got(node, text_of(error))
            raise
        self.world.got(node, str(value))
        return value

    def enter(self, node: Node) -> str:
        """Returns the key of a step in `latest`. Strict steps in a loop are lookalikes if they capture different values."""
        # The programs of released logs have no places.
        place = node["call"] if node.get("is_closure") else node.get("place", id(node))
        key = f"{place} {node['name']}"
        self.latest[key] = node
        return key

    async def run_step(self, node: Node) -> None:
        key = self.enter(node)

        async def function(*_: str) -> Any:
            node = self.latest[key]
            effect = self.world.run(node, self.ctx.step_key)
            await asyncio.sleep(effect["pause_ms"] / 1000)
            return end_step(node, effect)

        await self.observe(node, "step", node["name"], as_written(node, function), *node["args"])

    async def run_sleep(self, node: Node) -> None:
        await self.call("sleep", node["name"], self.duration)

    async def run_wait(self, node: Node) -> None:
        options = {"": {}, "timeout": {"timeout": self.duration}, "default": {"timeout": self.duration, "default": "silence"}}
        self.world.waits(node)
        await self.observe(node, "wait", node["name"], **options[node["mode"]])

    async def run_child(self, node: Node) -> None:
        child = await self.call("spawn", node["name"], CHILDREN, {"call": node["call"], "mode": node["mode"]})
        await self.observe(node, "join", child)

    async def run_defer(self, node: Node) -> None:
        await self.observe(node, "defer", node["name"], CHILDREN, {"call": node["call"]})

    async def run_submit(self, node: Node) -> None:
        await self.call("submit_with_ack", CHILDREN, {"call": node["call"]})
        self.world.submits(node)

    async def run_patched(self, node: Node) -> None:
        new, old = node["blocks"]
        await self.run(new if await self.observe(node, "patched", node["name"]) else old)

    async def run_recorded_set(self, node: Node) -> None:
        for item in await self.call("step", node["name"], list_items):
            await self.run(node["blocks"][ITEMS.index(item)])

    async def run_try(self, node: Node) -> None:
        body, otherwise = node["blocks"]
        try:
            await self.run(body)
        except* FAILURES:
            await self.run(otherwise)

    async def run_gather(self, node: Node) -> None:
        branches = [self.run(block) for block in node["blocks"]]
        if node["mode"] == "group":
            async with asyncio.TaskGroup() as group:
                for branch in branches:
                    group.create_task(branch)
            return
        for outcome in await asyncio.gather(*branches, return_exceptions=node["mode"] == "settled"):
            if isinstance(outcome, Exception):
                raise outcome

    async def run_race(self, node: Node) -> None:
        winner = await self.race(node["blocks"][:2], node["mode"] == "native")
        self.world.got(node, str(winner))
        await self.run(node["blocks"][2 + winner])

    async def race(self, contestants: list[Block], is_native: bool) -> int:
        if not is_native:
            winner, _ = await self.ctx.race(*map(self.run, contestants))
            return winner
        tasks = [asyncio.create_task(self.run(block)) for block in contestants]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
        winner = min(map(tasks.index, done))
        tasks[winner].result()
        return winner


class BlockingInterpreter(Interpreter):
    """For a `def` handler. Its coroutines block and never suspend, so `finish` runs them without an event loop."""

    async def pause(self, duration_s: float) -> None:
        time.sleep(duration_s)

    async def call(self, method: str, *args: Any, **options: Any) -> Any:
        return getattr(self.ctx, method)(*args, **options)

    async def run_step(self, node: Node) -> None:
        key = self.enter(node)

        def function(*_: str) -> Any:
            node = self.latest[key]
            effect = self.world.run(node, self.ctx.step_key)
            time.sleep(effect["pause_ms"] / 1000)
            return end_step(node, effect)

        await self.observe(node, "step", node["name"], as_written(node, function), *node["args"])

    async def run_gather(self, node: Node) -> None:
        with ThreadPoolExecutor(len(node["blocks"])) as pool:
            branches = [pool.submit(finish, self.run(block)) for block in node["blocks"]]
        for branch in branches:
            branch.result()

    async def race(self, contestants: list[Block], is_native: bool) -> int:
        first, second = contestants
        winner, _ = self.ctx.race(
            lambda ctx: Interpreter(ctx, self.world, self.duration).run(first),
            lambda ctx: Interpreter(ctx, self.world, self.duration).run(second),
        )
        return winner


def finish(coroutine: Coroutine[Any, Any, None]) -> None:
    try:
        coroutine.send(None)
    except StopIteration:
        return
    raise AssertionError("a blocking handler has awaited something")
