"""Temporal's development server on a SQLite file, which is slower than a production cluster.

A step is an activity, since a local activity is not stored before the next one starts. Children are activities too, which cost
less than child workflows. Activities are dispatched eagerly, and workflows run without the sandbox.
"""

import asyncio
import sys
import tempfile
import time
import uuid
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import ResetStickyTaskQueueRequest
from temporalio.client import Client, WorkflowHandle
from temporalio.worker import PollerBehaviorAutoscaling, UnsandboxedWorkflowRunner, Worker

from .processes import HOST, eventually, free_port, listening, process, program, python
from .systems import FanOut
from .work import count_run, step_value, time_of

QUEUE = "bench"
LIMIT = timedelta(minutes=2)


@activity.defn
async def work() -> str:
    return await step_value()


@activity.defn
async def child(number: int) -> int:
    return number


@workflow.defn
class Steps:
    @workflow.run
    async def run(self, count: int) -> list[float]:
        return [time_of(await workflow.execute_activity(work, start_to_close_timeout=LIMIT)) for _ in range(count)]


@workflow.defn
class Parent:
    @workflow.run
    async def run(self, children: int) -> list[int]:
        runs = count_run(workflow.info().workflow_id)
        calls = [workflow.execute_activity(child, number, start_to_close_timeout=LIMIT) for number in range(children)]
        return [sum(await asyncio.gather(*calls)), runs]


@workflow.defn
class Sleeper:
    def __init__(self) -> None:
        self._is_waiting = self._may_go = False

    @workflow.run
    async def run(self, count: int) -> None:
        for _ in range(count):
            await workflow.execute_activity(work, start_to_close_timeout=LIMIT)
        self._is_waiting = True
        await workflow.wait_condition(lambda: self._may_go)

    @workflow.update
    async def waiting(self) -> None:
        await workflow.wait_condition(lambda: self._is_waiting)

    @workflow.signal
    def go(self) -> None:
        self._may_go = True


async def main(address: str) -> None:
    await Worker(
        await Client.connect(address),
        task_queue=QUEUE,
        workflows=[Steps, Parent, Sleeper],
        activities=[work, child],
        workflow_runner=UnsandboxedWorkflowRunner(),
        workflow_task_poller_behavior=PollerBehaviorAutoscaling(),
        activity_task_poller_behavior=PollerBehaviorAutoscaling(),
        # Without it, a replay that takes 2 s counts as a deadlock.
        debug_mode=True,
    ).run()


class Temporal:
    def __init__(self, client: Client, address: str, worker: ExitStack) -> None:
        self._client, self._address, self._worker = client, address, worker
        self._is_cache_warm = False

    async def start_new_worker(self) -> None:
        self._worker.close()
        self._worker.enter_context(python(__name__, self._address))
        self._is_cache_warm = False
        await eventually(lambda: self.run_steps(1))

    async def _start(self, name: str, count: int) -> WorkflowHandle[Any, Any]:
        return await self._client.start_workflow(name, count, id=uuid.uuid4().hex, task_queue=QUEUE, task_timeout=LIMIT)

    async def run_steps(self, steps: int) -> list[float]:
        return list(await (await self._start("Steps", steps)).result())

    async def fan_out(self, children: int) -> FanOut:
        return FanOut(*await (await self._start("Parent", children)).result())

    async def suspend(self, steps: int) -> str:
        handle = await self._start("Sleeper", steps)
        await handle.execute_update("waiting")
        self._is_cache_warm = True
        return handle.id

    async def resume(self, task: str) -> float:
        if self._is_cache_warm:
            await self.start_new_worker()
        # Otherwise the server would first wait for the worker that has ended.
        request = ResetStickyTaskQueueRequest(namespace="default", execution=WorkflowExecution(workflow_id=task))
        await self._client.workflow_service.reset_sticky_task_queue(request)
        handle, began = self._client.get_workflow_handle(task), time.monotonic()
        await handle.signal("go")
        await handle.result()
        return time.monotonic() - began


@asynccontextmanager
async def running() -> AsyncIterator[Temporal]:
    server, port = program("temporal"), free_port()
    options = [
        *("--headless", "--ip", HOST, "--port", str(port), "--log-level", "error"),
        *("--sqlite-pragma", "journal_mode=WAL", "--sqlite-pragma", "synchronous=FULL"),
        *("--dynamic-config-value", "frontend.enableServerVersionCheck=false"),
        *("--dynamic-config-value", "system.enableActivityEagerExecution=true"),
    ]
    with tempfile.TemporaryDirectory() as home:
        settings = {"TEMPORAL_VERSION_CHECK_DISABLED": "1", "HOME": home}
        with process(server, "server", "start-dev", "--db-filename", f"{home}/db", *options, env=settings):
            await listening(port)
            client = await eventually(lambda: Client.connect(f"{HOST}:{port}"))
            with ExitStack() as worker:
                system = Temporal(client, f"{HOST}:{port}", worker)
                await system.start_new_worker()
                yield system


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
