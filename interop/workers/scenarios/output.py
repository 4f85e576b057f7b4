"""Output is never cut short without an error, and an idle stream stays open."""

import asyncio
import json
import time
from urllib.parse import urlsplit
from urllib.request import urlopen

from danube_tasks import TaskFailed
from lab import PATIENCE_S

from scenarios.steps import _parks

KEEPALIVE_S = 15
PROGRESS_POLL_S = 0.5


async def output_beyond_the_limit_raises_in_emit_or_else_fails_its_step_or_its_task(lab):
    await lab.worker("output:overflow")
    task = await lab.client.submit(lab.queue)
    await _await_end_of_output(lab, task)
    for name in ("step", "task"):
        await _parks(lab, task, f'waiting for signal "{name}"')
        await lab.client.signal(task, name)
    with lab.test.assertRaises(TaskFailed) as failed:
        await lab.client.result(task, timeout=PATIENCE_S)
    lab.test.assertEqual(failed.exception.type, "OutputTooLarge")
    filled, late = [entry for entry in await lab.client.steps(task) if entry.tag == "step"]
    lab.test.assertEqual((late.is_failure, late.value["type"]), (True, "OutputTooLarge"))
    # The broker has refused the next chunk, so it has stored each one that `emit` has taken.
    lab.test.assertEqual(filled.value, (64 << 20) // 200_000)


async def _await_end_of_output(lab, task):
    """Waits while the first delivery makes progress. On a busy machine, 64 MiB of JSON take longer than `PATIENCE_S`."""

    def read():
        with urlopen(f"{lab.broker.console_url}/v1/tasks{task}", timeout=PATIENCE_S) as response:
            return json.load(response)

    records = 0
    async with asyncio.timeout(PATIENCE_S) as limit:
        while (info := await asyncio.to_thread(read))["state"] in ("waiting", "running"):
            if info.get("output_records", 0) > records:
                records = info["output_records"]
                limit.reschedule(asyncio.get_running_loop().time() + PATIENCE_S)
            await asyncio.sleep(PROGRESS_POLL_S)


async def _await_keepalive(lab, path):
    """The first comment may come at once, so this waits for one that follows an idle interval."""
    address = urlsplit(lab.broker.console_url)
    began = time.monotonic()
    reader, writer = await asyncio.open_connection(address.hostname, address.port)
    lab.stack.callback(writer.close)
    # HTTP/1.0 has no chunked encoding.
    writer.write(f"GET /v1{path} HTTP/1.0\r\nHost: {address.netloc}\r\n\r\n".encode())
    async with asyncio.timeout(PATIENCE_S):
        lab.test.assertIn(b" 200 ", await reader.readuntil(b"\r\n\r\n"))
        while (event := await reader.readuntil(b"\n\n")) != b":\n\n" or time.monotonic() - began < KEEPALIVE_S - 1:
            lab.test.assertNotIn(b"data:", event)


async def an_idle_stream_gets_comments_which_a_reader_skips(lab):
    idle = await lab.client.submit(f"{lab.queue}-unserved")
    await lab.worker("output:follow")
    follower = await lab.client.submit(lab.queue, idle)
    await lab.recorded("following")
    await asyncio.gather(
        _await_keepalive(lab, f"/tasks{idle}:output"), _await_keepalive(lab, f"/topics{lab.queue}-unserved:events?from=1")
    )
    await lab.client.cancel(idle)
    lab.test.assertEqual(await lab.client.result(follower, timeout=PATIENCE_S), ["end"])
