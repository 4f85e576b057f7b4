"""Typed submits, `Retry`, and what a subtask inherits."""

import time
from email.utils import formatdate

from danube_tasks import RequestFailed, TaskFailed

HOUR_S = 3_600


async def a_submit_through_a_worker_is_checked_and_a_subtask_inherits_only_what_fits(lab):
    process = await lab.worker("typed")
    await process.prints(" started on ", times=6)
    test, client = lab.test, lab.client
    found = await client.result(await client.submit(lab.queue))
    results = [found[name] for name in ("by_worker", "by_queue", "other_subscription")]
    test.assertEqual(results, ["example.org", "example.org", "audited"])
    for name in ("wrong", "missing"):
        test.assertIn(f"InvalidPayload: {lab.queue}-emails does not take", found[name])
    test.assertRegex(found["pattern"], "^Refused: .* is a pattern; name one of its queues")

    options = {"dedup": "once", "dedup_window": "1h", "delay": "1ms", "key": "tenant", "attributes": {"own": "kept"}}
    task = await client.submit(f"{lab.queue}-parent", "ask", **options)
    await lab.reaches(task, "parked")
    await client.resume(task, "yes")
    labelled = {**options, "dedup": "twice", "attributes": {"own": "kept", "content-type": "image/png"}}
    children = [await client.result(task), await client.request(f"{lab.queue}-parent", timeout=60, **labelled)]
    for child, dedup in zip(children, ("once", "twice"), strict=True):
        seen = await client.result(child)
        test.assertEqual((seen["data"], seen["resumed"], seen["checkpoint"]), ([255, 0], False, None))
        attributes = {name.removeprefix("x-danube-"): value for name, value in seen["attributes"].items()}
        test.assertEqual([attributes[name] for name in ("own", "fairness-key", "fairness-weight")], ["kept", "tenant", "2"])
        test.assertEqual(attributes["dedup-key"], dedup)
        stale = {"deliver-at-ms", "reply-to", "correlation-id", "x-payload-type"}
        test.assertEqual(stale & set(attributes), set())

    # Without a reply topic, the task is no request, and the correlation id is the application's.
    task = await client.submit(f"{lab.queue}-parent", attributes={"x-danube-correlation-id": "order-17"})
    seen = await client.result(await client.result(task))
    test.assertEqual(seen["attributes"].get("x-danube-correlation-id"), "order-17")


async def a_retry_uses_an_attempt_and_waits_for_its_delay(lab):
    await _check_retries(lab, await lab.worker("typed:later"))


async def a_retry_does_the_same_in_a_child_process(lab):
    await _check_retries(lab, await lab.worker("typed:later", "--processes", "1"))


async def _check_retries(lab, process):
    test, client, queue = lab.test, lab.client, f"{lab.queue}-later"

    def last_attempts(task):
        return [record["is_last"] for record in lab.records("later") if record["task"] == task]

    in_an_hour = time.time() + HOUR_S
    dates = [formatdate(in_an_hour, usegmt=True), time.asctime(time.gmtime(in_an_hour))]
    waiting = [await client.submit(queue, delay) for delay in (HOUR_S, "3600", "1h", *dates)]
    for task in waiting:
        await lab.reaches(task, "retrying")
        # The queue's policy would allow for a minute at most. `TaskInfo` does not have this time.
        due_s = (await client._call("ListTasks", task=task)).tasks[0].until / 1000
        test.assertTrue(in_an_hour - 60 < due_s < time.time() + HOUR_S + 60, due_s)
    for delay in (None, 0, "", "soon", "Wed, 21 Oct 2015 07:28:00 GMT"):
        task = await client.submit(queue, delay)
        with test.assertRaises(TaskFailed) as failed:
            await client.result(task)
        test.assertEqual((failed.exception.type, last_attempts(task)), ("Retry", [False, False, True]))
    test.assertEqual([last_attempts(task) for task in waiting], [[False]] * len(waiting))

    with test.assertRaisesRegex(RequestFailed, "Retry: try again in 30 s"):
        await client.request(queue, 30, timeout=60)
    test.assertTrue(lab.records("later")[-1]["is_last"])
    await process.prints("try again in 30 s")
    test.assertIn("ignored the delay", process.output)
    test.assertNotRegex(process.output, r"Traceback|\n    at ")
