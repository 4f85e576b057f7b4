"""A shutdown ends whatever a handler does, and unfinished tasks return to their queue without using an attempt."""

import asyncio
import os
import signal
from contextlib import suppress

from danube_tasks import Client, worker
from danube_tasks.testing import local_broker
from lab import PATIENCE_S
from long_deadlines import BLOCKED_LOOP, BROKER, NATIVE_CODE

# The second needs no privileges.
_CONTAINERS = (["unshare", "--pid", "--kill-child"], ["unshare", "--map-root-user", "--pid", "--kill-child"])


async def _survives(lab, habits, *flags, is_program=False, codes=(0,)):
    if "blocks the event loop" in habits:
        lab.long_deadlines -= {BLOCKED_LOOP}
    process = await (lab.program("shutdown_program") if is_program else lab.worker("shutdown", "--grace", "100ms", *flags))
    tasks = []
    for habit in habits:
        tasks.append(await lab.client.submit(lab.queue, habit))
        await lab.recorded("started", len(tasks))
    process.send(signal.SIGTERM)
    lab.test.assertIn(await process.ended(), codes)
    async with lab.client.working(worker(lab.queue)(lambda ctx: ctx.attempt)):
        for task in tasks:
            lab.test.assertEqual(await lab.client.result(task, timeout=PATIENCE_S), 1)


async def a_shutdown_ends_although_handlers_ignore_their_interruption(lab):
    await _survives(lab, ["cleans up slowly", "ignores the interruption", "leaves a thread"])


async def a_shutdown_ends_although_a_handler_blocks_the_event_loop(lab):
    await _survives(lab, ["blocks the event loop"])


async def run_ends_its_program_although_a_handler_blocks_the_event_loop(lab):
    await _survives(lab, ["blocks the event loop"], is_program=True)


async def a_shutdown_ends_although_a_file_operation_hangs(lab):
    os.mkfifo(lab.directory / "pipe")
    # Node.js cannot exit meanwhile.
    await _survives(lab, ["opens a pipe"], codes=(0, -signal.SIGKILL))


async def _container():
    """Returns a command that runs a program as PID 1, or none if this machine forbids that."""
    for command in _CONTAINERS:
        with suppress(FileNotFoundError):
            probe = await asyncio.create_subprocess_exec(*command, "true", stderr=asyncio.subprocess.DEVNULL)
            if await probe.wait() == 0:
                return command
    return []


async def the_first_process_of_a_container_ends_although_native_code_blocks_it(lab):
    """Without a container, this checks an ordinary process. The tests of each package check how it ends a first one."""
    lab.long_deadlines -= {BLOCKED_LOOP, NATIVE_CODE}
    lab.wrapper = await _container()
    os.mkfifo(lab.directory / "pipe")
    importing = await lab.worker("shutdown", HANGS_AT_IMPORT="1")
    blocked = await lab.worker("shutdown", "--grace", "100ms")
    await lab.client.submit(lab.queue, "blocks in native code")
    await blocked.prints("blocking")
    for record in await lab.recorded("imported", 2):
        lab.test.assertEqual(record["pid"] == 1, bool(lab.wrapper))
        os.kill(record["outer_pid"], signal.SIGTERM)
    await importing.ended()
    lab.test.assertNotEqual(await blocked.ended(), 0)
    lab.test.assertIn("--processes", blocked.output)


async def a_shutdown_ends_whatever_the_handlers_in_child_processes_do(lab):
    await _survives(lab, ["leaves a thread", "blocks the event loop"], "--processes", "2")


async def a_shutdown_ends_although_the_broker_does_not_answer(lab):
    lab.long_deadlines -= {BROKER}
    async with local_broker() as broker, Client(broker.url, timeout=PATIENCE_S) as client:
        addresses = {"DANUBE_SERVICE_ADDR": broker.url, "DANUBE_HTTP_ADDR": broker.console_url}
        process = await lab.worker("shutdown", "--grace", "100ms", **addresses)
        await client.submit(lab.queue, "finishes when told")
        await lab.recorded("started")
        broker._process.send_signal(signal.SIGSTOP)
        lab.open_gate("finish")
        process.send(signal.SIGTERM)
        lab.test.assertEqual(await process.ended(), 0)
