"""A broker and a client for each test, and stubs as anybody would generate them from the contract."""

import asyncio
import json
import logging
import subprocess
import sys
import threading
import time
import unittest
from pathlib import Path
from unittest import mock

from danube_tasks import Client, worker
from danube_tasks._lease import Lease
from danube_tasks._transport.io import on_io
from danube_tasks._transport.outage import Retries
from danube_tasks._workers.runner import Runner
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


def frequent_renewals():
    """Makes workers renew every 50 ms, so that a test sees renewals of a lease that is too long to expire."""
    renew_within = Lease._renew_within
    return mock.patch.object(Lease, "_renew_within", lambda lease, left_ms: renew_within(lease, min(left_ms, 150)))


def time_limits_wait_for(condition):
    """Keeps a handler's time limit from passing until `condition` is true of its context."""
    time_out = Runner._time_out

    def postpone(runner, job, limit_s):
        if condition(job.ctx):
            time_out(runner, job, limit_s)
        else:
            job.timer = asyncio.get_running_loop().call_later(0.01, postpone, runner, job, limit_s)

    return mock.patch.object(Runner, "_time_out", postpone)


async def time_out_after(cause, call):
    """Awaits a client's call, and moves the clock past its timeout once a try has failed with `cause` in its message."""
    has_failed, has_ended = threading.Event(), threading.Event()
    failed = Retries.failed

    def hold(retries, why):
        if cause in str(why):
            has_failed.set()
            # This blocks the I/O thread, so that no later try replaces the cause.
            has_ended.wait()
        failed(retries, why)

    loop = asyncio.get_running_loop()
    with mock.patch.object(Retries, "failed", hold):
        calling = asyncio.ensure_future(call)
        try:
            assert await asyncio.to_thread(has_failed.wait, PATIENCE_S), f"no try has failed with {cause}"
            with mock.patch.object(loop, "time", lambda: time.monotonic() + 2 * PATIENCE_S):
                return await calling
        finally:
            has_ended.set()


class Puppet:
    """A worker whose tasks do what the test says: each waits for a function, and ends as that does."""

    def __init__(self, topic=JOBS, concurrency=1, **options):
        self.started = asyncio.Queue()

        @worker(topic, concurrency=concurrency, **options)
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

    async def expire_leases_of_the_dead(self):
        """Ends the leases on `JOBS` early. The broker allows that only once it has noticed their worker's death."""
        async with asyncio.timeout(PATIENCE_S):
            while running := await self.client.tasks(JOBS, state="running"):
                for task in running:
                    message = {"topic_name": JOBS, "topic_offset": int(task.id.rpartition("@")[2])}
                    fields = {"msg_id": message, "subscription_name": "workers", "extension_ms": 1}
                    await on_io(self.client._backend().cluster.call("/danube.ConsumerService/ExtendVisibility", **fields))
                await asyncio.sleep(0.01)

    def block_until_renewed(self, task):
        """Blocks the event loop until the broker has moved the end of the task's lease twice."""
        command = [self.broker._program, "ctl", "--endpoint", self.broker.url, "tasks", "get", task, "-o", "json"]
        lease_ends, deadline = set(), time.monotonic() + PATIENCE_S
        while len(lease_ends) < 3:
            self.assertLess(time.monotonic(), deadline, "the lease is not renewed")
            (info,) = json.loads(subprocess.check_output(command, env=self.broker._environment))["tasks"]
            self.assertEqual((info["state"], info["attempts"]), ("running", 1))
            lease_ends.add(info["until"])
