"""A value, a signal or a branch that does not reach its handler as written is corrected or reported."""

import asyncio

from danube_tasks import Context, TaskFailed, workflow
from lab import PATIENCE_S, POLL_S, Lab


async def _records(lab: Lab, task: str, name: str) -> None:
    async with asyncio.timeout(PATIENCE_S):
        while name not in [entry.name for entry in await lab.client.steps(task)]:
            await asyncio.sleep(POLL_S)
    await lab.reaches(task, "parked")


async def a_skipped_signal_yields_to_its_correction(lab: Lab) -> None:
    process = await lab.worker("changes")
    corrected, resumed = [await lab.client.submit(lab.queue, ["amount", None]) for _ in range(2)]
    for task in (corrected, resumed):
        await lab.client.signal(task, "amount", 12.5)
        await _records(lab, task, "skipped signal")
    await process.kill()
    process = await lab.worker("changes", AMOUNT="float")
    await lab.client.signal(corrected, "amount", 13)
    await lab.client.resume(resumed)
    lab.test.assertEqual([await lab.client.result(task, timeout=PATIENCE_S) for task in (corrected, resumed)], [13, 12.5])
    await process.prints('skips a signal "amount" again, although it fits now: a later one replaces it')
    await process.prints('takes a signal "amount" that it has skipped before')


async def an_inherited_deferred_task_is_no_sign_of_an_interruption(lab: Lab) -> None:
    process = await lab.worker("changes")
    task = await lab.client.submit(lab.queue, ["chain", 2])
    lab.test.assertEqual(await lab.client.result(task, timeout=PATIENCE_S), "end")
    # The log is in order, so it is complete once it has the warning of a later task.
    await lab.client.submit(lab.queue, ["lossy", None])
    await process.prints("but the handler gets plain JSON data")
    lab.test.assertNotIn("ended without a record", process.output)


async def the_data_of_a_successor_can_be_as_large_as_a_message(lab: Lab) -> None:
    process = await lab.worker("changes", "--processes", "1")
    fitting, too_large = [await lab.client.submit(lab.queue, ["grow", ""]) for _ in range(2)]
    for size in (4_120_000, 0):
        await lab.client.signal(fitting, "size", size)
    lab.test.assertEqual(await lab.client.result(fitting, timeout=PATIENCE_S), 4_120_000)
    await process.prints("bytes of data, and fails above 4128768")
    await lab.client.signal(too_large, "size", 4_130_000)
    with lab.test.assertRaisesRegex(TaskFailed, "at most 4128768 are stored"):
        await lab.client.result(too_large, timeout=PATIENCE_S)


async def a_branch_that_a_park_abandons_is_reported(lab: Lab) -> None:
    process = await lab.worker("changes")
    await lab.reaches(await lab.client.submit(lab.queue, ["busy", None]), "parked")
    lab.open_gate("notify")
    await process.prints("move its slow work into a step")


async def a_set_that_python_has_recorded_keeps_its_order(lab: Lab) -> None:
    def members() -> set[str]:
        return set("hgfedcba")

    @workflow(lab.queue, retries=0)
    async def begin(ctx: Context) -> None:
        await ctx.step("members", members)
        await ctx.wait("go")

    async with lab.client.working(begin):
        task = await lab.client.submit(lab.queue, ["loop", None])
        await lab.reaches(task, "parked")
    await lab.worker("changes")
    await lab.client.signal(task, "go")
    lab.test.assertEqual(await lab.client.result(task, timeout=PATIENCE_S), "abcdefgh")
