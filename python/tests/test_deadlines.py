"""A broker that never answers holds up no call for ever."""

import asyncio
import socket
import unittest

from danube_tasks import Client, named
from support import JOBS, soon

TIMEOUT = "200ms"
# These outlast any outage by design.
ENDLESS = {"output", "serve", "working"}


class Deadlines(unittest.IsolatedAsyncioTestCase):
    async def test_every_call_ends_if_the_broker_is_silent(self):
        silent = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        client = Client(f"127.0.0.1:{silent.getsockname()[1]}", timeout=TIMEOUT)

        async def subscribe():
            await self.enterAsyncContext(client.subscribe(JOBS, "readers"))

        of_queue = (client.pause_queue, client.publish, client.resume_queue, client.schedules, client.task_page, client.tasks)
        calls = [
            *(method(JOBS) for method in of_queue),
            *(client.submit(JOBS, **options) for options in ({}, {"task_name": "name"}, {"expires": 60}, {"schema": "job"})),
            client.request(JOBS, timeout=TIMEOUT),
            client.schedule(JOBS, "tick", every=60),
            client.unschedule(JOBS, "tick"),
            subscribe(),
        ]
        for task in (f"{JOBS}@0", named(JOBS, "name")):
            of_task = (client.cancel, client.get, client.output_url, client.resume, client.retry, client.steps)
            calls += [method(task) for method in of_task]
            calls += [client.result(task, timeout=TIMEOUT), client.result(task, timeout=0), client.signal(task, "go")]
        errors = await soon(asyncio.gather(*calls, return_exceptions=True))
        await soon(client.close())
        for call, error in zip(calls, errors, strict=True):
            self.assertRegex(str(error), r"(after|within) 0\.2 s", call.__name__)
        public = {name for name in vars(Client) if not name.startswith("_")}
        self.assertEqual({call.__name__ for call in calls} | ENDLESS | {"close"}, public)
