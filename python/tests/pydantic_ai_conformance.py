"""Pydantic AI's conformance suite for durable engines. It needs pytest, so `test_pydantic_ai.py` starts it."""

from typing import Any

import pytest
from danube_tasks import Context, workflow
from danube_tasks.pydantic_ai import DanubeDurability
from danube_tasks.testing import TestContext
from pydantic_ai import Agent
from pydantic_ai.durable_exec.conformance import DurableEngineSuite, EngineRun


class Engine:
    name = "Danube"

    def __init__(self) -> None:
        self._runs: list[tuple[Agent[None, str], TestContext]] = []

    def durability(self) -> DanubeDurability[None]:
        return DanubeDurability()

    async def run(self, agent: Agent[None, str], prompt: str) -> EngineRun:
        return await self._deliver(agent, TestContext(prompt))

    async def recover(self, run: EngineRun, *, after: int | None = None) -> EngineRun:
        agent, first = self._runs[int(run.id)]
        task = TestContext(first.data)
        task._store.entries = first._store.entries[:after]
        return await self._deliver(agent, task)

    async def _deliver(self, agent: Agent[None, str], task: TestContext) -> EngineRun:
        @workflow("agents")
        async def handler(ctx: Context[str]) -> str:
            return (await agent.run(ctx.data)).output

        self._runs.append((agent, task))
        output: Any
        try:
            output = await task.run(handler)
        except Exception as error:
            output = error
        return EngineRun(str(len(self._runs) - 1), output, [step.name for step in task.steps])


class TestDanube(DurableEngineSuite):
    @pytest.fixture
    def engine(self) -> Engine:
        return Engine()

    @pytest.fixture
    def anyio_backend(self) -> str:
        return "asyncio"
