"""Restate on one node, which syncs its log by default. The service runs on the SDK's own HTTP/2 server."""

import asyncio
import sys
import tempfile
import time
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta

import restate
from aiohttp import ClientSession

from .calls import post, session
from .processes import HOST, Missing, eventually, free_port, is_isolated, listening, process, program, python
from .systems import FanOut
from .work import count_run, step_value, time_of

service = restate.Service("Bench")
# An invocation stays in the worker's memory until it has waited this long.
sleeper = restate.Workflow("Sleeper", inactivity_timeout=timedelta(seconds=1))


@service.handler()
async def steps(ctx: restate.Context, count: int) -> list[float]:
    return [time_of(await ctx.run_typed("work", step_value)) for _ in range(count)]


@service.handler()
async def child(ctx: restate.Context, number: int) -> int:
    return number


@service.handler()
async def parent(ctx: restate.Context, children: int) -> list[int]:
    runs = count_run(ctx.request().id)
    calls = [ctx.service_call(child, number) for number in range(children)]
    return [sum([await call for call in calls]), runs]


@sleeper.main()
async def run(ctx: restate.WorkflowContext, count: int) -> int:
    runs = count_run(ctx.key())
    for _ in range(count):
        await ctx.run_typed("work", step_value)
    await ctx.promise("go", type_hint=bool).value()
    return runs


@sleeper.handler()
async def go(ctx: restate.WorkflowSharedContext, value: bool) -> None:
    await ctx.promise("go", type_hint=bool).resolve(value)


class Restate:
    def __init__(self, http: ClientSession, ingress: str, admin: str) -> None:
        self._http, self._ingress, self._admin = http, ingress, admin

    async def run_steps(self, steps: int) -> list[float]:
        return list(await post(self._http, f"{self._ingress}/Bench/steps", steps))

    async def fan_out(self, children: int) -> FanOut:
        return FanOut(*await post(self._http, f"{self._ingress}/Bench/parent", children))

    async def suspend(self, steps: int) -> str:
        key = uuid.uuid4().hex
        sent = await post(self._http, f"{self._ingress}/Sleeper/{key}/run/send", steps)
        query = f"select status, journal_size from sys_invocation_status where id = '{sent['invocationId']}'"

        async def check() -> None:
            (row,) = (await post(self._http, f"{self._admin}/query", {"query": query}))["rows"]
            # A step has two entries.
            assert row["status"] == "suspended" and row["journal_size"] > 2 * steps + 1, row

        await eventually(check)
        return key

    async def resume(self, task: str) -> float:
        began = time.monotonic()
        await post(self._http, f"{self._ingress}/Sleeper/{task}/go/send", True)
        async with self._http.get(f"{self._ingress}/restate/workflow/Sleeper/{task}/attach", raise_for_status=True) as response:
            assert await response.json() > 1, "the task was not replayed"
        return time.monotonic() - began


@asynccontextmanager
async def running() -> AsyncIterator[Restate]:
    server = program("restate-server")
    if not is_isolated():
        raise Missing("its check for updates has no switch, and `unshare --net` with `ip` does not work here")
    node, ingress, admin = (f"{HOST}:{free_port()}" for _ in range(3))
    settings = {
        "RESTATE_DISABLE_TELEMETRY": "true",
        "RESTATE_INGRESS__BIND_ADDRESS": ingress,
        "RESTATE_ADMIN__BIND_ADDRESS": admin,
        "RESTATE_ADMIN__DISABLE_WEB_UI": "true",
    }
    addresses = ("--listen-mode", "tcp", "--bind-ip", HOST, "--bind-address", node, "--advertised-host", HOST)
    port = free_port()
    with (
        tempfile.TemporaryDirectory() as home,
        # The default of 24 partitions is meant for more cores.
        process(server, *addresses, "--base-dir", home, "--default-num-partitions", "4", "--log-filter", "warn", env=settings),
        python(__name__, str(port)),
    ):
        await listening(port)
        async with session() as http:
            await eventually(lambda: post(http, f"http://{admin}/deployments", {"uri": f"http://{HOST}:{port}"}))
            system = Restate(http, f"http://{ingress}", f"http://{admin}")
            await eventually(lambda: system.run_steps(1))
            yield system


if __name__ == "__main__":
    asyncio.run(restate.serve(restate.app([service, sleeper]), host=HOST, port=int(sys.argv[1])))
