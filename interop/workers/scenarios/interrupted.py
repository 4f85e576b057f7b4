"""A worker is killed inside a step, which leaves no record, and the next deploy renames that step."""

import signal

from scenarios.steps import _parks, _result

_EDITS = {'"book"': '"book_room"', '"charge"': '"charge_card"', "pay ": "pay out "}


def _reason(new):
    return f"would run `{new}`, but an interrupted attempt may have run it as `book` or `charge` or `pay {{}}`"


def _write_renamed(lab):
    """Returns the name of the new module."""
    home = lab.package.home
    source = (home / f"interrupted{lab.package.extension}").read_text()
    for old, new in _EDITS.items():
        source = source.replace(old, new)
    (home / f"interrupted_renamed{lab.package.extension}").write_text(source)
    return "interrupted_renamed"


def _keys(lab, task):
    return {began["key"] for began in lab.records("began") if began["task"] == task}


async def a_step_that_was_killed_and_then_renamed_is_held(lab):
    await lab.create_queue_with_short_leases(lab.queue, 20)
    await lab.create_queue_with_short_leases(f"{lab.queue}-first", 0)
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
