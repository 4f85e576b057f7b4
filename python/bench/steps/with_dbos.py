"""DBOS on PostgreSQL. It is a library, so its workflows are called in the worker, and no queue's polling delays them.

It connects to Conductor only with a key, and exports traces only with `enable_otlp`.
"""

import asyncio
import os
import pwd
import signal
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import psycopg
from aiohttp import ClientSession
from dbos import DBOS, DBOSClient, DBOSConfig, SetWorkflowID

from .calls import Application, application, serve
from .processes import HOST, eventually, free_port, process, program
from .reader import Reader
from .systems import FanOut
from .work import Job, batched, count_run, step_value, time_of

POOL_LEN = 64

work = DBOS.step()(step_value)


@DBOS.workflow()
async def steps(count: int) -> list[float]:
    return [time_of(await work()) for _ in range(count)]


@DBOS.workflow()
async def parent(children: int) -> list[int]:
    runs = count_run(DBOS.workflow_id or "")
    handles = [await DBOS.start_workflow_async(child, number) for number in range(children)]
    return [sum([await handle.get_result() for handle in handles]), runs]


@DBOS.workflow()
async def child(number: int) -> int:
    return number


@DBOS.workflow()
async def sleeper(count: int) -> dict[str, float]:
    began = time.monotonic()
    times = [time_of(await work()) for _ in range(count)]
    return {"seconds": time.monotonic() - began, "last_step": times[-1]}


@DBOS.step()
async def generate(job: Job) -> None:
    # A write from a step costs less than one from a workflow, which is also recorded as a step.
    await batched(job, lambda tokens: DBOS.write_stream_async("main", tokens))


@DBOS.workflow()
async def stream(job: Job) -> None:
    await generate(job)
    await DBOS.close_stream_async("main")


async def main(port: int, url: str) -> None:
    config: DBOSConfig = {"name": "bench", "system_database_url": url, "sys_db_pool_size": POOL_LEN, "enable_otlp": False}
    DBOS(config={**config, "log_level": "WARNING"})
    DBOS.launch()
    handles: dict[str, Any] = {}
    counts: dict[str, int] = {}

    async def suspend(count: int) -> str:
        task = uuid.uuid4().hex
        with SetWorkflowID(task):
            await sleeper(count)
        counts[task] = count
        return task

    async def resume(task: str) -> float:
        # A waiting workflow stays in memory. A fork after the last step replays as a recovery does.
        began = time.monotonic()
        handle = await DBOS.fork_workflow_async(task, counts.pop(task) + 1)
        result: dict[str, float] = await handle.get_result(polling_interval_sec=0.2)
        assert result["last_step"] < began, "a step ran again"
        return result["seconds"]

    async def start(body: Any) -> None:
        with SetWorkflowID(body["stream"]):
            handles[body["stream"]] = await DBOS.start_workflow_async(stream, body["job"])

    async def finish(task: str) -> None:
        await handles.pop(task).get_result()

    await serve(port, {"steps": steps, "parent": parent, "suspend": suspend, "resume": resume, "start": start, "finish": finish})


class Dbos(Application):
    def __init__(self, http: ClientSession, port: int, client: DBOSClient) -> None:
        super().__init__(http, port)
        self._client = client

    async def run_steps(self, steps: int) -> list[float]:
        return list(await self.call("steps", steps))

    async def fan_out(self, children: int) -> FanOut:
        return FanOut(*await self.call("parent", children))

    async def suspend(self, steps: int) -> str:
        return str(await self.call("suspend", steps))

    async def resume(self, task: str) -> float:
        return float(await self.call("resume", task))

    async def read(self, stream: str, reader: Reader, is_live: bool) -> None:
        async for tokens in self._client.read_stream_async(stream, "main"):
            reader.add("".join(tokens).encode())
            if reader.is_complete:
                return


@asynccontextmanager
async def postgres() -> AsyncIterator[str]:
    """Yields the URL of a new server. `fsync` and `synchronous_commit` are on by default."""
    initdb, server, port = program("initdb"), program("postgres"), free_port()
    with tempfile.TemporaryDirectory() as home:
        options: dict[str, Any] = {"cwd": home}
        if os.geteuid() == 0:
            # PostgreSQL refuses to run as root.
            user = pwd.getpwnam("nobody")
            os.chown(home, user.pw_uid, user.pw_gid)
            options.update(user=user.pw_uid, group=user.pw_gid, extra_groups=[])
        command = [initdb, "-D", home, "-U", "bench", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, **options)
        settings = ("-h", HOST, "-p", str(port), "-k", "", "-c", "max_connections=200", "-c", "shared_buffers=256MB")
        with process(server, "-D", home, *settings, stop=signal.SIGQUIT, **options):
            url = f"postgresql://bench@{HOST}:{port}/postgres"
            await (await eventually(lambda: psycopg.AsyncConnection.connect(url))).close()
            yield url


@asynccontextmanager
async def running() -> AsyncIterator[Dbos]:
    async with postgres() as url, application(__name__, url) as (http, port):
        client = DBOSClient(system_database_url=url, system_database_pool_size=POOL_LEN, use_listen_notify=True)
        try:
            yield Dbos(http, port, client)
        finally:
            client.destroy()


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1]), sys.argv[2]))
