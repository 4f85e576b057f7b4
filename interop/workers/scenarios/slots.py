"""A worker holds no task that it has not started. A task's data is the gate at which it waits."""

import asyncio

from lab import PATIENCE_S


async def _attempts(lab, tasks):
    return dict(zip(tasks, await asyncio.gather(*(lab.client.result(task, timeout=PATIENCE_S) for task in tasks)), strict=True))


async def _check_one_slot(lab, queues, module, *flags, **variables):
    """Gives three tasks to two idle commands of one slot each, and kills both."""
    commands = [await lab.worker(module, *flags, **variables) for _ in range(2)]
    for command in commands:
        await command.prints("started on", times=1 if ":" in module else 3)
    tasks = await asyncio.gather(*(lab.client.submit(queue, "end") for queue in queues))
    started = await lab.recorded("started", 2)
    lab.test.assertEqual(len({record["pid"] for record in started}), 2)
    for command in commands:
        await command.kill()
    lab.test.assertEqual(len(lab.records("started")), 2)
    lab.open_gate("end")
    await lab.worker(module, *flags, **variables)
    expected = dict.fromkeys(tasks, 1) | {record["task"]: 2 for record in started}
    lab.test.assertEqual(await _attempts(lab, tasks), expected)


async def a_worker_on_partitions_takes_only_what_it_runs(lab):
    await lab.create_queue_for_deaths(lab.queue, 1, "--partitions", "3")
    await _check_one_slot(lab, [lab.queue] * 3, "slots:first")


async def a_worker_on_a_pattern_takes_only_what_it_runs(lab):
    namespace = lab.queue.rpartition("/")[2]
    await lab.broker.ctl("namespaces", "create", namespace)
    queues = [f"/{namespace}/{name}" for name in ("one", "two", "three")]
    for queue in queues:
        await lab.create_queue_for_deaths(queue, 1)
    await _check_one_slot(lab, queues, "slots:first", SOURCE=f"/{namespace}/*")


async def workers_that_share_processes_take_only_what_those_run(lab):
    queues = [lab.queue + name for name in ("", "-second", "-third")]
    for queue in queues:
        await lab.create_queue_for_deaths(queue, 1)
    await _check_one_slot(lab, queues, "slots", "--processes", "1")


async def idle_processes_go_to_the_worker_that_has_tasks(lab):
    await lab.worker("slots", "--processes", "2")
    for turn, name in enumerate(("-third", "", "-second", "-third"), start=1):
        tasks = [await lab.client.submit(lab.queue + name, f"turn-{turn}") for _ in range(2)]
        await lab.recorded("started", 2 * turn)
        lab.open_gate(f"turn-{turn}")
        lab.test.assertEqual(await _attempts(lab, tasks), dict.fromkeys(tasks, 1))
