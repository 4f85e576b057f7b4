"""An application lists, retries and cancels tasks, and pauses queues."""

import asyncio
import json

from danube_tasks import Client, TaskFailed
from danube_tasks.testing import local_broker
from lab import PATIENCE_S, POLL_S


async def an_application_administers_its_tasks(lab):
    worker = await lab.worker("admin")
    await _a_long_listing_is_whole(lab)
    await _tasks_are_found_by_their_signals(lab)
    await _a_task_is_retried_in_a_paused_queue(lab, worker)
    await _schedules_are_listed(lab)
    await _a_consumer_cancels_what_it_may_not_list(lab)


async def _call(lab, method, target, connection=None, **options):
    call = {"method": method, "target": target, "options": options, "connection": connection or {}}
    return await lab.client.result(await lab.client.submit(f"{lab.queue}-calls", call), timeout=PATIENCE_S)


def _ids(tasks):
    return [task["id"] for task in tasks]


async def _a_long_listing_is_whole(lab):
    queue = f"{lab.queue}-backlog"
    submitted = await asyncio.gather(*(lab.client.submit(queue) for _ in range(1_005)))
    lab.test.assertCountEqual(_ids(await _call(lab, "tasks", queue)), submitted)
    for limit in (3, 1_001):
        lab.test.assertEqual(len(await _call(lab, "tasks", queue, limit=limit)), limit)


async def _tasks_are_found_by_their_signals(lab):
    queue = f"{lab.queue}-waits"
    long_names = [letter * 100 for letter in "äöüßéè"]
    waits = [["other"], ["approval", 'a "veto"'], [*long_names, "approval"]]
    tasks = [await lab.client.submit(queue, names, key="acme") for names in waits]
    for task in tasks:
        await lab.reaches(task, "parked")
    await lab.client.submit(queue, ["approval"], delay="1d")
    lab.test.assertCountEqual(_ids(await _call(lab, "tasks", queue, needs_input=True)), tasks)

    page = await _call(lab, "task_page", queue, signal="approval", limit=1)
    (short,) = page["tasks"]
    page = await _call(lab, "task_page", queue, signal="approval", cursor=page["next_cursor"])
    (long,) = page["tasks"]
    lab.test.assertIsNone(page.get("next_cursor"))
    lab.test.assertEqual([short["id"], short["key"], set(short["signals"])], [tasks[1], "acme", set(waits[1])])
    lab.test.assertEqual([len(long["signals"]), long["has_unnamed_signals"]], [5, True])
    with lab.test.assertRaisesRegex(TaskFailed, "Refused.*cursor"):
        await _call(lab, "task_page", queue, cursor="nonsense")


async def _a_task_is_retried_in_a_paused_queue(lab, worker):
    task = await lab.client.submit(lab.queue)
    await lab.reaches(task, "dead_lettered")
    lab.open_gate("stocked")
    await _call(lab, "pause_queue", lab.queue)
    with lab.test.assertRaisesRegex(TaskFailed, "Refused.*--from-step"):
        await _call(lab, "retry", task)
    retried = await _call(lab, "retry", task, from_step="charge", new_keys=["charge"])
    lab.test.assertEqual(retried["repeated"], ["charge", "defer:refund", "ship"])
    with lab.test.assertRaisesRegex(TaskFailed, "Refused.*already retried"):
        await _call(lab, "retry", task, from_start=True)
    repeat = await _call(lab, "retry", task, from_start=True, again=True)
    await worker.prints(repeat["warnings"][0])

    async with asyncio.timeout(PATIENCE_S):
        while json.loads(await lab.broker.ctl("tasks", "depth", "--topic", lab.queue, "--output", "json"))["paused"] != 2:
            await asyncio.sleep(POLL_S)
    await _call(lab, "resume_queue", lab.queue)
    await lab.reaches(retried["new_task"], "done")


async def _schedules_are_listed(lab):
    queue = f"{lab.queue}-scheduled"
    await lab.client.schedule(queue, "daily", cron="0 6 * * *")
    (schedule,) = await _call(lab, "schedules", queue)
    lab.test.assertEqual(schedule["name"], "daily")
    lab.test.assertIn("T06:00:00", schedule["next"])


async def _a_consumer_cancels_what_it_may_not_list(lab):
    broker = await lab.stack.enter_async_context(local_broker("--auth-mode", "auto-tls"))
    ca = str(broker.data_dir / "tls/ca.pem")
    as_admin = ["--ca", ca, "--token-file", str(broker.data_dir / "tls/bootstrap_admin.token")]
    principal = ["--principal-type=service_account", "--principal-name=app", "--roles=producer,consumer"]
    await broker.ctl("security", "bindings", "create", "app", *principal, "--scope=namespace", "--resource=default", *as_admin)
    token = (await broker.ctl("security", "tokens", "issue", "--subject", "app", *as_admin)).strip()
    client = await lab.stack.enter_async_context(Client(broker.url, ca=ca, token=token, timeout=PATIENCE_S))
    connection = {"url": broker.url if lab.package.is_python else broker.console_url, "ca": ca, "token": token}
    for prefix in ("", "/default/"):
        task = await client.submit("jobs")
        await _call(lab, "cancel", task.removeprefix(prefix), connection)
        with lab.test.assertRaisesRegex(TaskFailed, "cancelled"):
            await client.result(task, timeout=PATIENCE_S)
    for method, target, missing in [("retry", task, "ReadPayload"), ("pause_queue", "jobs", "ManageTopic")]:
        with lab.test.assertRaisesRegex(TaskFailed, f"Refused.*lacks {missing}"):
            await _call(lab, method, target, connection)
