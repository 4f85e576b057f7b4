"""Both packages store steps in one way. `steps.py` has the other direction: a task that Python has begun."""

import signal

from danube_tasks import StepFailed, worker
from lab import PATIENCE_S

from scenarios.steps import _parks


async def python_continues_a_task_that_the_package_has_begun(lab):
    process = await lab.worker("steps_continued")
    task = await lab.client.submit(lab.queue)
    await lab.client.signal(task, "\U0001f44d", 1)
    await _parks(lab, task, 'waiting for signal "go"')
    process.send(signal.SIGTERM)
    await process.ended()
    begun = [(entry.tag, entry.name) for entry in await lab.client.steps(task) if entry.tag]

    def repeated():
        raise AssertionError("a recorded step has run again")

    @worker(lab.queue, retries=0)
    async def relay(ctx):
        values = [await ctx.step("value", repeated), (await ctx.step("value", repeated)).hex()]
        try:
            await ctx.step("charge", repeated)
        except StepFailed as error:
            values += [error.type, error.message]
        values += await ctx.wait_any(["\uff01", "\U0001f44d"])
        values.append(await ctx.wait("late", timeout="1d", default="silence"))
        await ctx.sleep("nap", "1d")
        values += await ctx.join(await ctx.spawn_many("ask", f"{lab.queue}-parts", [1, 2]))
        await ctx.wait("go")
        return [*values, await ctx.wait("\U0001f44d")]

    await lab.client.signal(task, "\U0001f44d", 2)
    await lab.client.signal(task, "go")
    async with lab.client.working(relay):
        values = await lab.client.result(task, timeout=PATIENCE_S)
    lab.test.assertEqual(values, [{"n": 2**64}, "ff", "PermanentError", "declined", "\U0001f44d", 1, "silence", 2, 4, 2])
    recorded = [(entry.tag, entry.name) for entry in await lab.client.steps(task) if entry.tag]
    lab.test.assertEqual(recorded, [*begun, ("wait", "go"), ("wait", "\U0001f44d")])
