"""A shutdown ends whatever a handler does, and unfinished tasks return to their queue without using an attempt."""

import signal

from danube_tasks import Client, worker
from danube_tasks.testing import local_broker
from lab import PATIENCE_S


async def _survives(lab, habits, *flags, is_program=False):
    # A worker that exits gives the broker only a few seconds to take its tasks back.
    lab.is_repeated_after_stall = True
    process = await (lab.program("shutdown_program") if is_program else lab.worker("shutdown", "--grace", "100ms", *flags))
    tasks = []
    for habit in habits:
        tasks.append(await lab.client.submit(lab.queue, habit))
        await lab.recorded("started", len(tasks))
    process.send(signal.SIGTERM)
    lab.test.assertEqual(await process.ended(), 0)
    async with lab.client.working(worker(lab.queue)(lambda ctx: ctx.attempt)):
        for task in tasks:
            lab.test.assertEqual(await lab.client.result(task, timeout=PATIENCE_S), 1)


async def a_shutdown_ends_although_handlers_ignore_their_interruption(lab):
    await _survives(lab, ["cleans up slowly", "ignores the interruption", "leaves a thread"])


async def a_shutdown_ends_although_a_handler_blocks_the_event_loop(lab):
    await _survives(lab, ["blocks the event loop"])


async def run_ends_its_program_although_a_handler_blocks_the_event_loop(lab):
    await _survives(lab, ["blocks the event loop"], is_program=True)


async def a_shutdown_ends_whatever_the_handlers_in_child_processes_do(lab):
    await _survives(lab, ["leaves a thread", "blocks the event loop"], "--processes", "2")


async def a_shutdown_ends_although_the_broker_does_not_answer(lab):
    async with local_broker() as broker, Client(broker.url, timeout=PATIENCE_S) as client:
        addresses = {"DANUBE_SERVICE_ADDR": broker.url, "DANUBE_HTTP_ADDR": broker.console_url}
        process = await lab.worker("shutdown", "--grace", "100ms", **addresses)
        await client.submit(lab.queue, "finishes when told")
        await lab.recorded("started")
        broker._process.send_signal(signal.SIGSTOP)
        lab.open_gate("finish")
        process.send(signal.SIGTERM)
        lab.test.assertEqual(await process.ended(), 0)
