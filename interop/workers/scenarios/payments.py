"""A crash or a deploy must not repeat a payment under another key, beyond its tries, or without a warning."""

from scenarios.steps import _parks, _result


def _write_edited(lab, version, edits):
    """Returns the name of the new module. Scenarios run side by side, so each has its own."""
    module = f"payments_{version}_{lab.directory.name}"
    home = lab.package.home
    source = (home / f"payments{lab.package.extension}").read_text()
    for old, new in edits.items():
        source = source.replace(old, new)
    (home / f"{module}{lab.package.extension}").write_text(source)
    return module


def _keys(lab, task):
    return [began["key"] for began in lab.records("began") if began["task"] == task]


async def _kill_in_steps(lab, worker, tasks):
    await lab.recorded("began", len(tasks))
    await worker.kill()
    lab.open_gate("go")
    for task in tasks:
        await lab.reaches(task, "waiting", "retrying")


async def a_patch_keeps_the_name_of_an_interrupted_step(lab):
    await lab.create_queue_for_deaths(lab.queue, 20)
    old = await lab.worker("payments")
    waiting = await lab.client.submit(lab.queue, "waiting")
    await lab.reaches(waiting, "parked")
    killed = [await lab.client.submit(lab.queue, flow) for flow in ("direct", "slept")]
    await _kill_in_steps(lab, old, killed)

    python = '"charge_card" if await ctx.patched("rename") else "charge"'
    typescript = '(await ctx.patched("rename")) ? "charge_card" : "charge"'
    await lab.worker(_write_edited(lab, "patched", {'"charge"': python if lab.package.is_python else typescript}))
    await lab.client.signal(waiting, "go")
    answers = []
    for task in (*killed, waiting):
        await _result(lab, task)
        lab.test.assertEqual(len(set(_keys(lab, task))), 1)
        answers += [entry.value for entry in await lab.client.steps(task) if entry.name == "rename"]
    lab.test.assertEqual(answers, [False, False, True])


async def an_interruption_uses_a_try_of_a_strict_step(lab):
    queues = (lab.queue, f"{lab.queue}-blocking")
    for queue in queues:
        await lab.create_queue_for_deaths(queue, 20)
    old = await lab.worker("payments")
    single = [await lab.client.submit(queue, "once") for queue in queues]
    twice = await lab.client.submit(lab.queue, "twice")
    await _kill_in_steps(lab, old, [*single, twice])

    check = await lab.command("check", _write_edited(lab, "dearer", {"12": "13"}) + lab.package.extension)
    lab.test.assertEqual(await check.ended(), 1)
    lab.test.assertIn("1 would be held: would call the strict step `twice` with other arguments", check.output)

    new = await lab.worker("payments")
    lab.test.assertEqual(await _result(lab, twice), 12)
    lab.test.assertEqual(_keys(lab, twice), 2 * _keys(lab, twice)[:1])
    for task in single:
        await lab.reaches(task, "dead_lettered")
        failures = [entry.value["type"] for entry in await lab.client.steps(task) if entry.is_failure]
        lab.test.assertEqual(failures, ["StepInterrupted"])
        lab.test.assertEqual(len(_keys(lab, task)), 1)
    await new.kill()

    # After an operator's retry, the step has its tries again. Its key is used, so other arguments need an acceptance.
    await lab.broker.ctl("tasks", "retry", single[1])
    await lab.worker(_write_edited(lab, "dearer", {"12": "13"}))
    retried = f"{queues[1]}@1"
    reason = "would call the strict step `once` with other arguments than it has recorded; accepting runs it under its old key"
    await _parks(lab, retried, reason)
    lab.test.assertEqual(_keys(lab, retried), [])
    await lab.broker.ctl("tasks", "accept", retried)
    lab.test.assertEqual(await _result(lab, retried), 13)
    lab.test.assertEqual(_keys(lab, retried), _keys(lab, single[1]))

    await lab.broker.ctl("tasks", "retry", single[0], "--from-start")
    from_start = (await lab.client.get(single[0])).retried_as
    await _parks(lab, from_start, reason)
    lab.test.assertEqual(_keys(lab, from_start), [])


async def a_retry_from_the_start_holds_a_strict_step_with_another_name_and_arguments(lab):
    await lab.create_queue_for_deaths(lab.queue, 20)
    old = await lab.worker("payments")
    task = await lab.client.submit(lab.queue, "once")
    await _kill_in_steps(lab, old, [task])
    new = await lab.worker("payments")
    await lab.reaches(task, "dead_lettered")
    await new.kill()

    await lab.broker.ctl("tasks", "retry", task, "--from-start")
    await lab.worker(_write_edited(lab, "renamed", {'step("once"': 'step("card"', "12": "1200"}))
    retried = (await lab.client.get(task)).retried_as
    await _parks(lab, retried, "would run the strict step `once` as `card`, which has another key")
    lab.test.assertEqual(_keys(lab, retried), [])
    await lab.broker.ctl("tasks", "accept", retried)
    lab.test.assertEqual(await _result(lab, retried), 1200)


async def no_try_and_no_task_gets_data_that_a_strict_step_has_left_in_another_state(lab):
    await lab.worker("payments")
    queue = f"{lab.queue}-changing"
    await lab.reaches(await lab.client.submit(queue, "try"), "dead_lettered")
    lab.test.assertEqual([charged["euros"] for charged in lab.records("charged")], [105, 105])

    reason = (
        "would give data to another task without the changes that a replayed step has made to its inputs; "
        "pass a step its item, and make changes outside it"
    )
    tasks = [await lab.client.submit(queue, flow) for flow in ("continue", "spawn", "defer", "submit")]
    for task in tasks:
        await _parks(lab, task, 'waiting for signal "go"')
        await lab.client.signal(task, "go")
    for task in tasks:
        await _parks(lab, task, reason)
    await lab.broker.ctl("tasks", "accept", tasks[1])
    await lab.reaches(tasks[1], "done")


async def a_step_that_has_become_a_task_is_held_or_reported(lab):
    old = await lab.worker("payments")
    flows = ("in place", "submit", "spawn", "patch")
    in_place, submit, spawn, patch = tasks = [await lab.client.submit(f"{lab.queue}-edited", flow) for flow in flows]
    for task in tasks:
        await lab.reaches(task, "parked")
    await old.kill()

    reason = "would run `submit_with_ack`, but has not reached its recorded `pay`"
    doubt = "replays `price` with other code or arguments, and no longer asks for the patch `cents`"
    check = await lab.command("check", "payments" + lab.package.extension, EDITED="1")
    lab.test.assertEqual(await check.ended(), 1)
    lab.test.assertIn(reason, check.output)
    lab.test.assertIn(doubt, check.output)

    new = await lab.worker("payments", EDITED="1")
    for task in tasks:
        await lab.client.signal(task, "go")
    await _parks(lab, in_place, reason)
    await new.prints(f"task {submit} runs `submit_with_ack` and has skipped its recorded `pay`")
    await new.prints(f"task {spawn} runs `child` and has skipped its recorded `pay`")
    await new.prints(f"task {patch} {doubt}")


async def an_accepted_addition_does_not_free_a_strict_step(lab):
    comment, function, other = ("#", "float", "str") if lab.package.is_python else ("//", "Boolean", "String")
    added = {f"{comment} ADDED": f'await ctx.step("added", {function})'}
    moved = {**added, 'await ctx.step("strict"': comment, f"{comment} MOVED": f'await ctx.step("moved", {other})'}
    worker = await lab.worker("payments")
    task = await lab.client.submit(lab.queue, "accepted")
    await lab.reaches(task, "parked")
    await worker.kill()

    worker = await lab.worker(_write_edited(lab, "added", added))
    await lab.client.signal(task, "other")
    await _parks(lab, task, "would run `added`, but has not reached its recorded `strict`")
    await lab.broker.ctl("tasks", "accept", task)
    await _parks(lab, task, 'waiting for signal "go"')
    await worker.kill()

    await lab.worker(_write_edited(lab, "moved", moved))
    await lab.client.signal(task, "go")
    await _parks(lab, task, "would run `moved`, but has not reached its recorded `strict`")
