"""With `on_error="hold"`, a bug in a workflow holds its task instead of running its compensation."""

import signal

from danube_tasks import TaskFailed, worker
from lab import until
from long_deadlines import EXIT

from scenarios.steps import _parks, _result

_REASON = "would fail with TypeError: no customer"


async def a_bug_after_a_wait_holds_the_task_until_a_deploy_fixes_it(lab):
    await _hold_and_fix(lab, "--concurrency=2")


async def a_bug_holds_the_task_of_a_child_process_too(lab):
    await _hold_and_fix(lab, "--processes=1", BLOCKING="1")


async def a_held_task_outlasts_a_crash_and_its_retry_is_held_again(lab):
    await lab.create_queue_for_deaths(lab.queue, 2)
    broken = await lab.worker("bugs", DEPLOY="broken")
    task = await lab.client.submit(lab.queue, {"euros": 12})
    await lab.client.signal(task, "delivered")
    await _parks(lab, task, _REASON)
    # There are more crashes than retries, but each hold renews those.
    for _ in range(3):
        broken.send(signal.SIGTERM)
        await broken.ended()
        await (await lab.worker("bugs", CRASH="1")).ended()
        broken = await lab.worker("bugs", DEPLOY="broken")
        await broken.prints(f"task {task} is held")
        await _parks(lab, task, _REASON)
    await lab.broker.ctl("tasks", "accept", task)
    await lab.reaches(task, "dead_lettered")
    await _parks(lab, (await lab.client.retry(task, from_step="handler")).new_task, _REASON)
    lab.test.assertEqual([record["step"] for record in lab.records("ran")], ["charge"])


async def sentry_gets_the_error_that_holds_a_task(lab):
    lab.long_deadlines |= {EXIT}
    broken = await lab.worker("bugs", DEPLOY="broken", SENTRY="1")
    task = await lab.client.submit(lab.queue, {"euros": 12})
    await lab.client.signal(task, "delivered")
    await _parks(lab, task, _REASON)
    broken.send(signal.SIGTERM)
    await broken.ended()
    events = [record["event"] for record in lab.records("sentry")]
    reported = {(event["tags"]["task.id"], event["exception"]["values"][-1]["value"]) for event in events}
    lab.test.assertEqual(reported, {(task, "no customer")})


async def _hold_and_fix(lab, *flags, **variables):
    refunds = f"{lab.queue}-refunds"
    await lab.broker.ctl("topics", "create", refunds, "--intent", "task_queue")
    broken = await lab.worker("bugs", *flags, DEPLOY="broken", **variables)
    fixed = await lab.client.submit(lab.queue, {"euros": 12}, task_name="order-1")
    stray = await lab.client.submit(lab.queue, {"euros": 13, "is_stray": True})
    accepted = await lab.client.submit(lab.queue, {"euros": 14})
    for task in (fixed, stray, accepted):
        await _parks(lab, task, 'waiting for signal "delivered"')
        await lab.client.signal(task, "delivered")
        await _parks(lab, task, _REASON)
    # The second line is from a recheck.
    await broken.prints(f"task {fixed} is held: it {_REASON}", times=2)
    info = await lab.reaches(fixed, "parked")
    lab.test.assertIsNotNone(info.held_since)
    lab.test.assertEqual([event.error.message for event in info.history if event.error], ["no customer"] * 2)
    lab.test.assertEqual(await lab.client.submit(lab.queue, {"euros": 99}, task_name="order-1"), fixed)
    lab.test.assertEqual(await lab.client.tasks(refunds), [])

    check = await lab.command("check", f"bugs{lab.package.extension}", DEPLOY="broken", **variables)
    lab.test.assertEqual(await check.ended(), 1)
    lab.test.assertIn("  3 would be held: would fail with TypeError\n    no customer\n", check.output)

    await lab.broker.ctl("tasks", "accept", accepted)
    with lab.test.assertRaisesRegex(TaskFailed, "no customer"):
        await _result(lab, accepted)
    broken.send(signal.SIGTERM)
    await broken.ended()

    await lab.worker("bugs", *flags, **variables)
    lab.test.assertEqual([await _result(lab, fixed), await _result(lab, stray)], ["12 EUR", "13 EUR"])
    lab.test.assertCountEqual([record["step"] for record in lab.records("ran")], [*["charge"] * 3, "12 EUR", "13 EUR"])

    refunded = []

    @worker(refunds)
    async def refund(ctx):
        refunded.append(ctx.parent_end.task)

    async with lab.client.working(refund):
        await until(lambda: refunded)
    lab.test.assertEqual(refunded, [accepted])
    lab.test.assertEqual(await lab.client.tasks(refunds, state="waiting"), [])
