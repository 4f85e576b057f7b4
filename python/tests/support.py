"""A broker and a client for each test, and stubs as anybody would generate them from the contract."""

import asyncio
import logging
import subprocess
import sys
import unittest
from pathlib import Path

from danube_tasks import Client, worker
from danube_tasks.testing import local_broker

HOME = Path(__file__).parents[1]
# Nothing that a test waits for takes this long unless it hangs.
PATIENCE_S = 60
JOBS = "/default/jobs"

logging.getLogger("danube_tasks").setLevel(logging.CRITICAL)


def protoc(*arguments):
    subprocess.run([sys.executable, "-m", "grpc_tools.protoc", "-I", HOME.parent / "crates/wire/proto", *arguments], check=True)


def soon(awaitable):
    return asyncio.wait_for(awaitable, PATIENCE_S)


class Puppet:
    """A worker whose tasks do what the test says: each waits for a function, and ends as that does."""

    def __init__(self, topic=JOBS, concurrency=1):
        self.started = asyncio.Queue()

        @worker(topic, concurrency=concurrency)
        async def work(ctx):
            order, ctx.ended = asyncio.Queue(), asyncio.Event()
            ctx.then = order.put_nowait
            self.started.put_nowait(ctx)
            try:
                return await (await order.get())()
            finally:
                ctx.ended.set()

        self.worker = work

    def next(self):
        return soon(self.started.get())

    async def take(self, count):
        """What the next tasks say; they are done at once."""
        taken = []
        for _ in range(count):
            ctx = await self.next()
            ctx.then(done)
            taken.append(ctx.data)
        return taken


async def done():
    return "done"


async def fail():
    raise ValueError("no paper")


class Case(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        asyncio.get_running_loop().set_debug(False)
        await self.connect()

    async def connect(self):
        self.broker = await self.enterAsyncContext(local_broker())
        self.client = await self.enterAsyncContext(Client(self.broker.url))

    async def puppet(self, client=None, **how):
        puppet = Puppet(**how)
        await soon(self.enterAsyncContext((client or self.client).working(puppet.worker, grace=0)))
        return puppet

    async def crash(self):
        await self.broker.kill()
        await self.broker.start()

    async def apply(self, manifest, *arguments):
        file = self.broker.data_dir.parent / "manifest.yaml"
        file.write_text(manifest)
        return await self.broker.ctl("apply", "-f", str(file), *arguments)

    async def queue(self, policy, settings=""):
        subscription = f"{{name: workers, failure_policy: {{base_redelivery_delay_ms: 1, {policy}}}}}"
        await self.apply(f"topics: [{{name: {JOBS}, intent: task_queue, subscriptions: [{subscription}], {settings}}}]")

    async def until(self, task, state):
        async with asyncio.timeout(PATIENCE_S):
            while (info := await self.client.get(task)).state != state:
                await asyncio.sleep(0.01)
        return info
