"""A task that may have killed its worker runs alone in its process.

The entries of a task's `gates` are the gates at which its first attempts wait.
"""

import asyncio
import signal

from danube_tasks import TaskFailed
from lab import PATIENCE_S, POLL_S, until


async def _create_queues(lab, retries=1):
    for name in ("", "-second"):
        await lab.create_queue_for_deaths(lab.queue + name, retries)


def _results(lab, *tasks):
    """Returns the future of each task's last attempt number, or its `TaskFailed`."""
    return asyncio.gather(*(lab.client.result(task, timeout=2 * PATIENCE_S) for task in tasks), return_exceptions=True)


async def _restart_until(lab, results):
    while not results.done():
        process = await lab.worker("isolation")
        await until(lambda process=process: results.done() or not process.is_running)
    return results.result()


async def _started(lab, attempt, *tasks):
    await until(lambda: {record["task"] for record in lab.records("started") if record["attempt"] == attempt} >= set(tasks))


async def _delivered_again(lab, *tasks):
    """Waits until one of the tasks is leased for its second attempt."""
    async with asyncio.timeout(PATIENCE_S):
        while ("running", 2) not in [(info.state, info.attempts) for info in await asyncio.gather(*map(lab.client.get, tasks))]:
            await asyncio.sleep(POLL_S)


def _assert_ran_alone(lab, attempt):
    running = {}
    for record in lab.records():
        attempts = running.setdefault(record["pid"], {})
        if record["what"] == "started":
            attempts[record["task"]] = record["attempt"]
        else:
            del attempts[record["task"]]
        lab.test.assertTrue(len(attempts) <= 1 or attempt not in attempts.values(), attempts)


def _assert_is_culprit(lab, result):
    lab.test.assertIsInstance(result, TaskFailed)
    lab.test.assertIn("ran alone", result.message)


async def only_the_tasks_that_kill_their_process_become_dead_letters(lab):
    await _create_queues(lab)
    process = await lab.worker("isolation")
    culprits = [await lab.client.submit(lab.queue, {"gates": ["crash"], "crashes": True}) for _ in range(2)]
    healthy = [await lab.client.submit(lab.queue + name, {"gates": ["never"]}) for name in ("", "-second", "-second")]
    await _started(lab, 1, *culprits, *healthy)
    lab.open_gate("crash")
    await process.ended()
    results = await _restart_until(lab, _results(lab, *culprits, *healthy))
    for result in results[:2]:
        _assert_is_culprit(lab, result)
    lab.test.assertEqual(results[2:], [2, 2, 2])
    _assert_ran_alone(lab, attempt=2)
    lab.test.assertEqual(len(lab.records("started")), 10)
    async with asyncio.timeout(PATIENCE_S), lab.client.subscribe(lab.queue + "-dlq", "s", start="earliest") as letters:
        lab.test.assertIn("ran alone", (await letters.receive()).attributes["x-failure-reason"])


async def a_killed_worker_keeps_its_concurrency_until_tasks_die_again(lab):
    await _create_queues(lab, retries=2)
    process = await lab.worker("isolation")
    culprit = await lab.client.submit(lab.queue, {"gates": ["never", "crash"], "crashes": True})
    healthy = [await lab.client.submit(lab.queue + name, {"gates": ["never", "never"]}) for name in ("", "-second")]
    await _started(lab, 1, culprit, *healthy)
    await process.kill()
    process = await lab.worker("isolation")
    await _started(lab, 2, culprit, *healthy)
    lab.open_gate("crash")
    await process.ended()
    results = await _restart_until(lab, _results(lab, culprit, *healthy))
    _assert_is_culprit(lab, results[0])
    lab.test.assertEqual(results[1:], [3, 3])
    _assert_ran_alone(lab, attempt=3)


async def a_handler_that_waits_for_a_result_does_not_deadlock_with_a_suspect(lab):
    await _create_queues(lab)
    process = await lab.worker("isolation:first")
    awaited_suspect = await lab.client.submit(lab.queue, {"gates": ["never"]})
    waiting_suspect = await lab.client.submit(lab.queue, {"gates": ["never"], "subtask": {}})
    await _started(lab, 1, awaited_suspect, waiting_suspect)
    await lab.worker("isolation")
    parent = await lab.client.submit(lab.queue + "-second", {"awaits": awaited_suspect})
    await _started(lab, 1, parent)
    await process.kill()
    lab.test.assertEqual(await _results(lab, awaited_suspect, waiting_suspect, parent), [2, 2, 1])


async def a_suspect_that_waits_for_its_turn_can_be_cancelled_and_survives_a_shutdown(lab):
    await _create_queues(lab)
    process = await lab.worker("isolation:first")
    cancelled, survivor = [await lab.client.submit(lab.queue, {"gates": ["never"]}) for _ in range(2)]
    await _started(lab, 1, cancelled, survivor)
    busy = await lab.worker("isolation", "--grace", "5 min")
    neighbour = await lab.client.submit(lab.queue + "-second", {"gates": ["end"]})
    await _started(lab, 1, neighbour)
    await process.kill()
    await _delivered_again(lab, cancelled, survivor)
    # The worker holds one of the two, and takes the other once that is gone.
    if (await lab.client.get(cancelled)).state != "running":
        cancelled, survivor = survivor, cancelled
    await lab.client.cancel(cancelled)
    await _delivered_again(lab, survivor)
    busy.send(signal.SIGTERM)
    await busy.prints("shutting down")
    # A child process runs one task at a time, so a suspect need not wait there.
    await lab.worker("isolation:first", "--processes", "1")
    lab.test.assertEqual(await _results(lab, survivor), [2])
    lab.open_gate("end")
    lab.test.assertEqual(await busy.ended(), 0)
    lab.test.assertEqual(await _results(lab, neighbour), [1])
    lab.test.assertEqual([record["task"] for record in lab.records() if record["pid"] == busy.pid], [neighbour] * 2)
