"""Names, signals that start a task, and continuing."""

import asyncio

from danube_tasks import Refused, TaskFailed, named
from lab import until

from scenarios.steps import _entry, _parks, _Reader, _result

_CHAT = {"do": "collect", "per_link": 1}


async def a_session_outlasts_its_tasks(lab):
    await lab.worker("sessions")
    async with asyncio.TaskGroup() as group:
        for queue in _queues(lab):
            for check in _CHECKS:
                group.create_task(check(lab, queue))


async def a_session_does_the_same_in_a_child_process(lab):
    await lab.worker("sessions:main", "--processes", "1")
    await _readers_and_deferred_tasks_follow_the_successors(lab, lab.queue)
    await _a_wait_that_loses_a_race_leaves_its_signal_to_the_successor(lab, lab.queue)


async def signals_before_the_first_worker_are_kept(lab):
    tasks = {}
    for queue in _queues(lab):
        tasks[queue] = await lab.client.submit(queue, _CHAT, task_name="early")
        lab.test.assertEqual(await lab.client.submit(queue, _CHAT, task_name="early"), tasks[queue])
        await _send(lab, named(queue, "early"), "a", None)
        # The task ends before it takes these, so they start the next one.
        await _send(lab, named(queue, "early"), "b", None, start=_CHAT)
    original, duplicate = [await lab.client.submit(lab.queue, _CHAT | {"per_link": 5}, dedup="same") for _ in range(2)]
    await _send(lab, duplicate, "c", None)
    await lab.worker("sessions")
    for queue, task in tasks.items():
        lab.test.assertEqual(await _texts(lab, task), ["a"])
        lab.test.assertEqual(await _texts(lab, named(queue, "early")), ["b"])
    lab.test.assertEqual(await _texts(lab, original), ["c"])


async def the_advice_to_continue_is_the_same_in_a_replay(lab):
    process = await lab.worker("sessions")
    tasks = [await lab.client.submit(queue, {"do": "fill_log"}) for queue in _queues(lab)]
    for task in tasks:
        await _parks(lab, task, 'waiting for signal "go"')
    await process.kill()
    replacement = await lab.worker("sessions")
    await replacement.prints("started on")
    for task in tasks:
        await _send(lab, task, "longer", "log")
        await lab.client.signal(task, "go")
        await _result(lab, task)
        counts = [record["steps"] for record in lab.records("advised") if record["task"] == task]
        lab.test.assertGreater(len(counts), 1)
        lab.test.assertGreater(counts[0], 0)
        lab.test.assertEqual(set(counts), {counts[0]})


def _queues(lab):
    return [lab.queue, f"{lab.queue}-def"] if lab.package.is_python else [lab.queue]


async def _send(lab, task, *texts, **options):
    for text in texts:
        await lab.client.signal(task, "message", text, **options)


async def _texts(lab, task):
    return (await _result(lab, task))["texts"]


async def _is_closed_once(lab, first, last, state):
    records = await until(lambda: [record for record in lab.records("closed") if record["first"] == first])
    lab.test.assertEqual([(record["last"], record["state"]) for record in records], [(last, state)])


async def _passes_through_every_task(lab, name):
    """Waits for the end of a long session. The time limit applies to each of its tasks."""
    while True:
        before = await lab.client.get(name)
        try:
            return await _result(lab, name)
        except TimeoutError:
            after = await lab.client.get(name)
            lab.test.assertNotEqual(after.id, before.id, f"the session is stuck at {after}")


async def _no_signal_is_lost_between_two_tasks(lab, queue):
    name = named(queue, "a/b@17 <ü> %2F")
    texts = [str(number) for number in range(300)]
    await _send(lab, name, *texts, None, start={**_CHAT, "per_link": 20})
    await _passes_through_every_task(lab, name)
    lab.test.assertEqual(await _result(lab, name), {"name": "a/b@17 <ü> %2F", "texts": texts})


async def _readers_and_deferred_tasks_follow_the_successors(lab, queue):
    first = await lab.client.submit(queue, _CHAT, task_name="followed")
    reader = _Reader(lab, first)
    await _send(lab, first, "a", "b")
    await reader.read(until="ab")
    texts, end, _ = await asyncio.gather(_texts(lab, first), reader.read(), _send(lab, first, "c", None))
    lab.test.assertEqual((texts, reader.text, end.state), (["a", "b", "c"], "abc", "done"))
    last = await lab.client.get(named(queue, "followed"))
    lab.test.assertEqual((last.task_name, last.first_task), ("followed", first))
    await _is_closed_once(lab, first, last.id, "done")


async def _a_join_waits_for_the_last_successor(lab, queue):
    parent = await lab.client.submit(lab.queue, {"do": "delegate", "queue": queue})
    (child,) = (await _entry(lab, parent, "spawned")).children
    await _send(lab, child, "a", "b", None)
    lab.test.assertEqual(await _texts(lab, parent), ["a", "b"])


async def _a_cancellation_reaches_the_successor(lab, queue):
    for text in ("by id", "by name"):
        name = named(queue, text)
        first = await lab.client.submit(queue, _CHAT, task_name=text)
        await _send(lab, name, "a")
        await lab.reaches(first, "done")
        await lab.client.cancel(first if text == "by id" else name)
        with lab.test.assertRaises(TaskFailed):
            await _result(lab, first)
        with lab.test.assertRaises(Refused):
            await _send(lab, name, "late")
        await _is_closed_once(lab, first, (await lab.client.get(name)).id, "cancelled")
        await _send(lab, name, "b", None, start=_CHAT)
        lab.test.assertEqual(await _texts(lab, name), ["b"])


async def _a_wait_that_loses_a_race_leaves_its_signal_to_the_successor(lab, queue):
    task = await lab.client.submit(queue, {"do": "lose_race"})
    await lab.client.signal(task, "stop")
    await _send(lab, task, "a", "b", None)
    await lab.client.signal(task, "go")
    lab.test.assertEqual(await _texts(lab, task), ["a", "b"])


async def _a_finished_task_shows_its_untaken_signals(lab, queue):
    name = named(queue, "deaf")
    await lab.client.submit(queue, _CHAT, task_name="deaf")
    await lab.client.signal(name, "typo")
    await _send(lab, name, "a", None)
    await _result(lab, name)
    lab.test.assertEqual((await lab.client.get(name)).untaken_signals, {"typo": 1})
    await lab.processes[0].prints('"typo"')


_CHECKS = (
    _no_signal_is_lost_between_two_tasks,
    _readers_and_deferred_tasks_follow_the_successors,
    _a_join_waits_for_the_last_successor,
    _a_cancellation_reaches_the_successor,
    _a_wait_that_loses_a_race_leaves_its_signal_to_the_successor,
    _a_finished_task_shows_its_untaken_signals,
)
