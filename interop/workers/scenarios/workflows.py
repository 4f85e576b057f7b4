"""Failures, waits, children and deferred tasks of workflows. `deploys.py` changes their code."""

import asyncio
import json
import re
import signal

from danube_tasks import DanubeError, Refused, TaskFailed, worker
from lab import PATIENCE_S, POLL_S, until

from scenarios.steps import _check_all, _entry, _parks, _ran, _recorded, _result, _submit


async def a_workflow_records_what_its_handler_has_seen(lab):
    await lab.worker("workflows")
    await _check_all(
        lab,
        *_IN_ANY_PROCESS,
        _a_retry_after_a_compensation_needs_a_place,
        _a_retry_keeps_the_tolerated_failures,
        _a_long_backoff_holds_no_worker,
        _a_park_completes_no_wait,
        _a_race_can_be_repeated,
        _a_deferred_task_follows_the_ends_that_it_names,
        _a_retry_defers_a_new_task,
        _children_stay_with_their_tenant,
        _children_keep_their_keys_in_a_retry,
        _continuing_costs_no_token,
        _children_of_one_spawn_cannot_share_a_dedup_key,
        _a_shared_child_outlives_one_parent,
    )


async def a_workflow_does_the_same_in_a_child_process(lab):
    await lab.worker("workflows", "--processes", "1")
    for check in _IN_ANY_PROCESS:
        await check(lab)


async def the_values_of_a_workflow_may_exceed_a_mebibyte(lab):
    large = b"\xff" * 1_100_000
    await lab.worker("workflows", "--processes", "1")
    task = await _submit(lab, "pass_large_values", len=len(large))
    with lab.test.assertRaisesRegex(Refused, "allow_large"):
        await lab.client.signal(task, "upload", large)
    await lab.client.signal(task, "upload", large, allow_large=True)
    lab.test.assertTrue(await _result(lab, task) == large)
    failures = [(entry.name, entry.value["type"]) for entry in await lab.client.steps(task) if entry.is_failure]
    lab.test.assertEqual(failures, [("larger", "StepTooLarge")])


async def the_tries_of_a_step_are_counted_across_a_kill(lab):
    await lab.create_queue_for_deaths(lab.queue, 2)
    process = await lab.worker("workflows:main")
    task = await _submit(lab, "hang_in_second_try")
    await lab.recorded("ran", 2)
    await process.kill()
    await lab.worker("workflows:main")
    lab.test.assertEqual(await _result(lab, task), 3)
    lab.test.assertEqual(await _recorded(lab, task), [("try", "call"), ("try", "call"), ("step", "call")])
    keys = [record["key"] for record in lab.records("ran")]
    lab.test.assertEqual(keys, 4 * keys[:1])


async def a_step_that_a_shutdown_interrupts_cannot_be_renamed(lab):
    tasks = {}
    for flags in ([], ["--processes", "1"]):
        process = await lab.worker("workflows:main", "--grace", "10m", *flags)
        task = await _submit(lab, "charge_slowly")
        tasks[task] = process
        await lab.recorded("charging", len(tasks))
        process.send(signal.SIGTERM)
        while ("again", "charge") not in await _recorded(lab, task):
            await asyncio.sleep(POLL_S)
    lab.open_gate("renamed")
    await lab.worker("workflows:main")
    for task, process in tasks.items():
        process.send(signal.SIGINT)
        await _parks(lab, task, "would run `charge_card`, but has not reached its recorded `charge`")


def _both_queues(lab):
    """Returns the queue of the workflow, and that of a plain worker with the same handlers."""
    return [lab.queue, f"{lab.queue}-others"]


def _keys(lab, task):
    return {record["step"]: record["key"] for record in lab.records("ran") if record["task"] == task}


def _echoes(lab, value):
    return [record for record in lab.records("echo") if record["value"] == value]


async def _fails(lab, task):
    with lab.test.assertRaises(TaskFailed):
        await _result(lab, task)
    return (await lab.client.get(task)).error


async def _retry(lab, task, *flags):
    await lab.retry(task, *flags)
    return (await lab.client.get(task)).retried_as


async def _is_cleaned_up(lab, task, state, names):
    def cleaned():
        return sorted((record["name"], record["state"]) for record in lab.records("cleaned") if record["parent"] == task)

    await until(lambda: len(cleaned()) >= len(names))
    lab.test.assertEqual(cleaned(), [(name, state) for name in names])


async def _a_failed_try_does_not_reach_the_handler(lab):
    task = await _submit(lab, "provision", fails=1)
    await _result(lab, task)
    lab.test.assertEqual(_ran(lab, task), ["charge", "provision", "provision"])
    (failed,) = [entry.value for entry in await lab.client.steps(task) if entry.tag == "try"]
    lab.test.assertEqual([failed[field] for field in ("type", "message", "try", "ms")], ["Outage", "503", 1, 1])
    lab.test.assertEqual((await lab.client.get(task)).attempts, 1)


async def _a_timeout_fails_a_try(lab):
    lab.test.assertEqual(await _result(lab, await _submit(lab, "time_out")), ["TimeoutError", 2])


async def _an_error_names_its_step_and_the_failing_function(lab):
    for queue in _both_queues(lab):
        error = await _fails(lab, await lab.client.submit(queue, {"do": "fail_in_a_step"}))
        lab.test.assertEqual(error.step, "deliver")
        lab.test.assertRegex(error.traceback, re.compile("call_?service", re.IGNORECASE))


async def _a_retry_after_a_compensation_needs_a_place(lab):
    task = await _submit(lab, "provision", fails=3)
    await _fails(lab, task)
    lab.test.assertEqual(_ran(lab, task), ["charge", *3 * ["provision"], "refund"])
    with lab.test.assertRaisesRegex(DanubeError, "--from-step"):
        await _retry(lab, task)
    retry = await _retry(lab, task, "--from-step", "charge", "--new-key", "charge")
    await _result(lab, retry)
    lab.test.assertEqual(_ran(lab, retry), ["charge", "provision"])
    lab.test.assertNotEqual(_keys(lab, retry)["charge"], _keys(lab, task)["charge"])
    lab.test.assertEqual(_keys(lab, retry)["provision"], _keys(lab, task)["provision"])


async def _a_retry_keeps_the_tolerated_failures(lab):
    task = await _submit(lab, "tolerate")
    await _fails(lab, task)
    again = await _retry(lab, task)
    await _fails(lab, again)
    lab.open_gate("courier")
    printed = await lab.retry(again, "--output=json")
    await _result(lab, task)
    last = (await lab.client.get(again)).retried_as
    lab.test.assertEqual(_ran(lab, task), ["optional", "email", *3 * ["deliver"]])
    lab.test.assertEqual((_ran(lab, again), _ran(lab, last)), (3 * ["deliver"], ["deliver"]))
    lab.test.assertEqual(json.loads(printed)["steps"]["repeated"], ["deliver"])


async def _a_long_backoff_holds_no_worker(lab):
    await _parks(lab, await _submit(lab, "back_off"), 'retrying step "call"')


async def _a_park_completes_no_wait(lab):
    for queue in _both_queues(lab):
        for do in ("approve", "approve_all"):
            task = await lab.client.submit(queue, {"do": do})
            await _parks(lab, task, 'waiting for signal "approval"')
            lab.test.assertLessEqual(set(_ran(lab, task)), {"ask"})
            await lab.client.signal(task, "approval", True)
            await _result(lab, task)
            lab.test.assertEqual(_ran(lab, task).count("approved"), 1)


async def _a_race_can_be_repeated(lab):
    async def check(is_native):
        task = await _submit(lab, "remind", is_native=is_native)
        await until(lambda: len(_ran(lab, task)) == 2)
        await lab.client.signal(task, "answer", "yes")
        lab.test.assertEqual((await _result(lab, task), _ran(lab, task)), ("yes", ["remind", "remind"]))

    await asyncio.gather(check(True), check(False))


async def _a_cancelled_task_is_cleaned_up(lab):
    task = await _submit(lab, "use_sandbox", fails=0)
    await _parks(lab, task, 'waiting for signal "go"')
    await _is_cleaned_up(lab, task, "parked", [])
    await lab.client.cancel(task)
    await _is_cleaned_up(lab, task, "cancelled", ["always", "undo"])


async def _a_deferred_task_follows_the_ends_that_it_names(lab):
    for queue in _both_queues(lab):
        task = await lab.client.submit(queue, {"do": "use_sandbox", "fails": 0})
        await _parks(lab, task, 'waiting for signal "go"')
        await lab.client.signal(task, "go")
        await _is_cleaned_up(lab, task, "done", ["always"])


async def _a_retry_defers_a_new_task(lab):
    task = await _submit(lab, "use_sandbox", fails=1)
    await lab.client.signal(task, "go")
    await _fails(lab, task)
    await _is_cleaned_up(lab, task, "dead_lettered", ["always", "undo"])
    with lab.test.assertRaisesRegex(DanubeError, "--from-step"):
        await _retry(lab, task)
    await _is_cleaned_up(lab, await _retry(lab, task, "--from-step", "work"), "done", ["always"])


async def _children_stay_with_their_tenant(lab):
    async def tenant_of(value):
        (record,) = await until(lambda: _echoes(lab, value))
        return [record["attributes"].get(f"x-danube-{name}") for name in ("fairness-key", "priority")]

    await lab.client.submit(lab.queue, {"do": "delegate"}, key="acme", priority="urgent")
    for value in ("child", "successor", "deferred"):
        lab.test.assertEqual(await tenant_of(value), ["acme", "urgent"])
    lab.test.assertEqual(await tenant_of("other tenant"), ["globex", "bulk"])
    async with asyncio.timeout(PATIENCE_S):
        while len(await lab.client.tasks(f"{lab.queue}-others", key="acme")) != 3:
            await asyncio.sleep(POLL_S)


async def _children_keep_their_keys_in_a_retry(lab):
    task = await _submit(lab, "spawn_and_fail")
    await _fails(lab, task)
    await _result(lab, await _retry(lab, task, "--from-start"))
    left, right = ([record["key"] for record in _echoes(lab, value)] for value in ("left", "right"))
    lab.test.assertEqual((left, right), (2 * left[:1], 2 * right[:1]))
    lab.test.assertNotEqual(left, right)


async def _continuing_costs_no_token(lab):
    for queue in _both_queues(lab):
        task = await lab.client.submit(queue, {"do": "nap"}, key="limited", rate="1/h")
        await _parks(lab, task, 'waiting for signal "go"')
        await lab.client.signal(task, "go")
        await _result(lab, task)


async def _children_of_one_spawn_cannot_share_a_dedup_key(lab):
    task = await _submit(lab, "spawn_duplicates")
    lab.test.assertEqual((await _result(lab, task), await _recorded(lab, task)), ("Invalid", []))


async def _a_shared_child_outlives_one_parent(lab):
    may_finish = asyncio.Event()

    @worker(f"{lab.queue}-shared", concurrency=2)
    async def shared(ctx):
        await may_finish.wait()
        return ctx.data + 1

    async def start_parent(state_of_child):
        task = await _submit(lab, "share_child")
        (child,) = (await _entry(lab, task, "spawned")).children
        await lab.reaches(child, state_of_child)
        return task, child

    async with lab.client.working(shared):
        first, original = await start_parent("running")
        second, _ = await start_parent("duplicate")
        await lab.client.cancel(first)
        await lab.reaches(original, "cancelled")
        may_finish.set()
        lab.test.assertEqual(await _result(lab, second), 21)


_IN_ANY_PROCESS = (
    _a_failed_try_does_not_reach_the_handler,
    _a_timeout_fails_a_try,
    _an_error_names_its_step_and_the_failing_function,
    _a_cancelled_task_is_cleaned_up,
)
