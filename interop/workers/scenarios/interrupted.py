"""A delivery ends inside a step, which leaves no record, and the next deploy renames that step."""

import asyncio
import signal

from lab import Package

from scenarios.steps import _parks, _result

_EDITS = {'"book"': '"book_room"', '"charge"': '"charge_card"', "pay ": "pay out "}


def _reason(new):
    return f"would run `{new}`, but an interrupted attempt may have run it as `book` or `charge` or `pay {{}}`"


def _write_renamed(lab):
    """Returns the name of the new module. Scenarios run side by side, so each has its own."""
    module = f"interrupted_{lab.directory.name}"
    home = lab.package.home
    source = (home / f"interrupted{lab.package.extension}").read_text()
    for old, new in _EDITS.items():
        source = source.replace(old, new)
    (home / f"{module}{lab.package.extension}").write_text(source)
    return module


def _keys(lab, task):
    return {began["key"] for began in lab.records("began") if began["task"] == task}


async def a_step_that_was_killed_and_then_renamed_is_held(lab):
    await lab.create_queue_for_deaths(lab.queue, 20)
    await lab.create_queue_for_deaths(f"{lab.queue}-first", 0)
    old = await lab.worker("interrupted")
    waiting = await lab.client.submit(lab.queue, "waiting")
    await lab.reaches(waiting, "parked")
    constant, template, unchanged = [await lab.client.submit(lab.queue, flow) for flow in ("constant", "template", "unchanged")]
    dead = await lab.client.submit(f"{lab.queue}-first", "dead")
    await lab.recorded("began", 4)
    await old.kill()
    lab.open_gate("go")
    for task in (constant, template, unchanged):
        await lab.reaches(task, "waiting", "retrying")
    await lab.reaches(dead, "dead_lettered")
    await lab.broker.ctl(
        "topics", "set-failure-policy", f"{lab.queue}-first", "--subscription=workers", "--max-redelivery-count=20"
    )
    await lab.broker.ctl("tasks", "retry", dead)
    retried = f"{lab.queue}-first@1"
    reasons = {constant: _reason("book_room"), template: _reason("pay out {}"), retried: _reason("charge_card")}

    renamed = _write_renamed(lab)
    check = await lab.command("check", renamed + lab.package.extension)
    lab.test.assertEqual(await check.ended(), 1)
    for reason in reasons.values():
        lab.test.assertIn(f"1 would be held: {reason}", check.output)
    lab.test.assertIn(f"1 with a warning: may be held later: {_reason('book_room')}", check.output)

    new = await lab.worker(renamed)
    for task, reason in reasons.items():
        await _parks(lab, task, reason)
    await lab.client.signal(waiting, "go")
    await lab.broker.ctl("tasks", "accept", constant)
    for task in (waiting, unchanged, constant):
        await _result(lab, task)
    new.send(signal.SIGTERM)
    await new.ended()

    await lab.worker("interrupted")
    for task in (template, retried):
        await _result(lab, task)
    lab.test.assertEqual(_keys(lab, retried), _keys(lab, dead))
    lab.test.assertEqual([len(_keys(lab, task)) for task in (unchanged, template, constant)], [1, 1, 2])


async def a_renamed_step_is_held_or_reported_after_an_operators_park(lab):
    """Such a park uses no attempt."""
    old = await lab.worker("interrupted")
    flows = ("constant", "both", "variable", "slept", "waiting", "joined", "asking")
    constant, both, variable, slept, waiting, joined, asking = [await lab.client.submit(lab.queue, flow) for flow in flows]
    first = await lab.client.submit(f"{lab.queue}-first", "first")
    for task in (waiting, joined, asking):
        await lab.reaches(task, "parked")
    running = {began["task"] for began in await lab.recorded("began", 7)}
    for task in running:
        await lab.broker.ctl("tasks", "park", task)
    lab.open_gate("go")
    old.send(signal.SIGTERM)
    await old.ended()
    for task in (*running, asking):
        await lab.broker.ctl("tasks", "resume", task)
    for task in (both, waiting):
        await lab.client.signal(task, "go")

    renamed = _write_renamed(lab)
    check = await lab.command("check", renamed + lab.package.extension)
    lab.test.assertEqual(await check.ended(), 1)
    lab.test.assertIn(f"2 would be held: {_reason('book_room')}", check.output)

    new = await lab.worker(renamed, STEP="new")
    for task, name in ((constant, "book_room"), (both, "book_room"), (first, "charge_card")):
        # The first delivery may record other calls, which must not end the hold.
        await new.prints(f"task {task} is held: it {_reason(name)}", 2)
    for task in (variable, slept, waiting, joined, asking):
        await _result(lab, task)
        lab.test.assertNotIn(f"task {task} is held", new.output)
    await new.prints(f"task {variable} runs `new` after an attempt that ended without a record")
    await new.prints(f"task {slept} runs `book_room` and no longer has `book`")
    new.send(signal.SIGTERM)
    await new.ended()

    await lab.worker("interrupted")
    for task in (constant, both, first):
        await _result(lab, task)
    lab.test.assertEqual([len(_keys(lab, task)) for task in (constant, both, first)], [1, 2, 1])


async def a_task_with_only_lists_of_names_runs_out_of_retries(lab):
    """The first list is from the other package, and has other names. That holds nothing."""
    queue = f"{lab.queue}-first"
    await lab.create_queue_for_deaths(queue, 1)
    task = await lab.client.submit(queue, "first")
    own = lab.package
    lab.package = await asyncio.to_thread(Package, "typescript" if own.is_python else "python", lab.directory / "other")
    module = _write_renamed(lab)
    # The second list renews the one retry.
    for attempt in (1, 2, 3):
        worker = await lab.worker(f"{module}:first")
        await lab.recorded("began", attempt)
        await worker.kill()
        lab.package = own
        module = "interrupted"
    await lab.reaches(task, "dead_lettered")
    lab.test.assertEqual([entry.name for entry in await lab.client.steps(task)], 2 * ["step names"])
