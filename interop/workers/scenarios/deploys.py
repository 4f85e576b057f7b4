"""Code changes while its tasks wait. Each check yields for the deploy of version 2, and may yield again for the rollback."""

import asyncio
import signal

from scenarios.steps import _parks, _ran, _recorded, _result, _submit

_PAYMENTS = [f"pay {person}" for person in "abcdefgh"]
_RECEIPTS = [f"{person}: pay {person}" for person in "abcdefgh"]


async def a_deploy_never_repeats_a_step_of_a_workflow(lab):
    checks = [
        _a_renamed_step_is_held_until_the_rollback(lab),
        _a_return_before_recorded_steps_is_held(lab),
        _a_skipped_reaction_to_a_failure_is_held(lab),
        _each_change_needs_its_own_acceptance(lab),
        _a_reason_is_accepted_for_all_its_tasks(lab),
        _a_new_step_in_past_turns_is_held(lab),
        _a_patch_applies_only_where_a_task_has_not_been(lab),
        _a_changed_argument_holds_nothing(lab),
        _a_recorded_set_has_one_order_in_every_process(lab),
        _calls_in_another_order_are_held(lab),
        _a_worker_repeats_the_step_and_warns(lab),
        _a_workflow_continues_the_tasks_of_a_worker(lab),
    ]
    for version in "121":
        process = await lab.worker("deploys", VERSION=version, PYTHONHASHSEED=version)
        await asyncio.gather(*(anext(check, None) for check in checks))
        process.send(signal.SIGTERM)
        await process.ended()


def _reason(new, recorded):
    return f"would run `{new}`, but has not reached its recorded `{recorded}`"


async def _waiting(lab, do, suffix="", **data):
    task = await lab.client.submit(lab.queue + suffix, {"do": do, **data})
    await _parks(lab, task, 'waiting for signal "go"')
    return task


async def _is_held(lab, task, reason):
    """Continues the task, which must have no further effect."""
    before = (_ran(lab, task), await _recorded(lab, task))
    await lab.client.signal(task, "go")
    await _parks(lab, task, reason)
    lab.test.assertEqual((_ran(lab, task), await _recorded(lab, task)), before)


async def _finish(lab, task):
    await lab.client.signal(task, "go")
    return await _result(lab, task)


async def _a_renamed_step_is_held_until_the_rollback(lab):
    task = await _waiting(lab, "rename", old=["charge"], new=["charge_card"])
    yield
    await _is_held(lab, task, _reason("charge_card", "charge"))
    lab.test.assertIsNotNone((await lab.reaches(task, "parked")).held_since)
    yield
    await _result(lab, task)
    info = await lab.client.get(task)
    lab.test.assertEqual((_ran(lab, task), info.attempts, info.held_since), (["charge", "ship"], 1, None))


async def _a_return_before_recorded_steps_is_held(lab):
    task = await _waiting(lab, "return_early")
    yield
    await _is_held(lab, task, "would return, but has not reached its recorded `reserve`")
    yield
    await _result(lab, task)


async def _a_skipped_reaction_to_a_failure_is_held(lab):
    rolled_back, accepted = [await _waiting(lab, "drop_failure") for _ in range(2)]
    yield
    for task in (rolled_back, accepted):
        await lab.client.signal(task, "go")
        await _parks(lab, task, _reason("ship", "refund"))
    await lab.broker.ctl("tasks", "accept", accepted)
    await _result(lab, accepted)
    yield
    await _result(lab, rolled_back)
    lab.test.assertEqual([_ran(lab, rolled_back), _ran(lab, accepted)], [[], ["ship"]])


async def _each_change_needs_its_own_acceptance(lab):
    task = await _waiting(lab, "rename", old=["quote", "book"], new=["get_quote", "book_room"])
    yield
    await _is_held(lab, task, _reason("get_quote", "quote"))
    await lab.broker.ctl("tasks", "accept", task)
    await _parks(lab, task, _reason("book_room", "book"))
    lab.test.assertEqual(_ran(lab, task), ["quote", "book", "get_quote"])
    await lab.broker.ctl("tasks", "accept", task)
    await _result(lab, task)
    lab.test.assertEqual(_ran(lab, task), ["quote", "book", "get_quote", "book_room", "ship"])


async def _a_reason_is_accepted_for_all_its_tasks(lab):
    tasks = [await _waiting(lab, "rename", old=["pack"], new=["audit", "pack"]) for _ in range(2)]
    yield
    await asyncio.gather(*(_is_held(lab, task, _reason("audit", "pack")) for task in tasks))
    await lab.broker.ctl("tasks", "accept", "--topic", lab.queue, "--reason", _reason("audit", "pack"))
    for task in tasks:
        await _result(lab, task)
        lab.test.assertEqual(_ran(lab, task), ["pack", "audit", "ship"])


async def _a_new_step_in_past_turns_is_held(lab):
    task = await _waiting(lab, "chat", is_patched=False)
    yield
    await _is_held(lab, task, _reason("bill", "reply"))


async def _a_patch_applies_only_where_a_task_has_not_been(lab):
    old = await _waiting(lab, "chat", is_patched=True)
    yield
    new = await _submit(lab, "chat", is_patched=True)
    await asyncio.gather(_finish(lab, old), _finish(lab, new))
    lab.test.assertEqual(_ran(lab, old), ["reply 1", "reply 2", "reply 3", "survey"])
    lab.test.assertEqual(_ran(lab, new), ["reply 1", "bill 1", "reply 2", "bill 2", "reply 3", "bill 3", "survey"])
    answers = [(entry.name, entry.value) for entry in await lab.client.steps(old) if entry.tag == "patch"]
    lab.test.assertEqual(answers, [("billing", False), ("survey", True)])


async def _a_changed_argument_holds_nothing(lab):
    task = await _waiting(lab, "reword")
    yield
    lab.test.assertEqual((await _finish(lab, task), _ran(lab, task)), ("ask bluntly", ["ask bluntly"]))


async def _a_recorded_set_has_one_order_in_every_process(lab):
    task = await _waiting(lab, "pay_recorded_set")
    yield
    # A set of JavaScript keeps the order of its insertions.
    order = 1 if lab.package.is_python else -1
    lab.test.assertEqual((await _finish(lab, task), _ran(lab, task)), (_RECEIPTS[::order], _PAYMENTS[::order]))


async def _calls_in_another_order_are_held(lab):
    task = await _waiting(lab, "pay_unordered")
    yield
    await lab.client.signal(task, "go")
    await _parks(lab, task, "would confuse the calls of `pay`, whose arguments were recorded in another order")
    yield
    lab.test.assertEqual((await _result(lab, task), _ran(lab, task)), (_RECEIPTS, _PAYMENTS))


async def _a_worker_repeats_the_step_and_warns(lab):
    task = await _waiting(lab, "rename", "-plain", old=["charge"], new=["charge_card"])
    yield
    await _finish(lab, task)
    lab.test.assertEqual(_ran(lab, task), ["charge", "charge_card", "ship"])
    await lab.processes[-1].prints(f"a workflow would be held: it {_reason('charge_card', 'charge')}")


async def _a_workflow_continues_the_tasks_of_a_worker(lab):
    same = await _waiting(lab, "rename", "-adopted", old=["charge"], new=["charge"])
    renamed = await _waiting(lab, "rename", "-adopted", old=["charge"], new=["charge_card"])
    yield
    await _finish(lab, same)
    await _is_held(lab, renamed, _reason("charge_card", "charge"))
    yield
    await _result(lab, renamed)
    lab.test.assertEqual([_ran(lab, same), _ran(lab, renamed)], 2 * [["charge", "ship"]])
