"""An answer to `ctx.ask` approves the question that was shown, and nothing else."""

import asyncio
import json

from danube_tasks import Question, named, workflow
from lab import PATIENCE_S, POLL_S

from scenarios.steps import _parks, _result

OTHER_TEXT = "would ask `refund` with another text than it has recorded"


async def _signal_for(lab, task, euros):
    """Waits until the task has parked with the question about this amount."""
    async with asyncio.timeout(PATIENCE_S):
        while [question.text for question in (await lab.client.get(task)).questions] != [f"Refund {euros} €?"]:
            await asyncio.sleep(POLL_S)
    return (await lab.client.get(task)).questions[0].signal


def _paid(lab):
    return [paid["euros"] for paid in lab.records("paid")]


async def a_repeated_or_late_answer_approves_no_other_question(lab):
    lab.open_gate("notified")
    worker = await lab.worker("questions")
    session = named(lab.queue, "chat")
    first = await lab.client.submit(lab.queue, {"amounts": [20, 9000], "next": {"amounts": [9001]}}, task_name="chat")
    small = await _signal_for(lab, session, 20)
    await lab.client.signal(session, small, True)
    await lab.client.signal(session, small, True)

    large = await _signal_for(lab, session, 9000)
    await lab.client.signal(session, small, True)
    await lab.client.signal(session, large, "No")
    await lab.client.signal(session, large, True)

    inherited = await _signal_for(lab, session, 9001)
    for signal in (small, large):
        await lab.client.signal(session, signal, True)
    await lab.client.signal(session, inherited, {"approved": True})
    lab.test.assertEqual(await lab.client.result(first, timeout=PATIENCE_S), [0])
    lab.test.assertEqual(_paid(lab), [20])
    lab.test.assertEqual([asked["signal"] for asked in lab.records("asked")], [small, large, inherited])
    lab.test.assertEqual([entry.name for entry in await lab.client.steps(first) if entry.kind == "signal"], [small, large])
    await worker.prints('rejects "refund", because its answer is neither yes nor no')
    lab.test.assertNotIn("without", worker.output)


async def an_answer_may_arrive_while_notify_runs(lab):
    await lab.worker("questions")
    tasks = [await lab.client.submit(lab.queue, {"amounts": [20]}), await lab.client.submit(f"{lab.queue}-blocking", 20)]
    for asked in await lab.recorded("asked", 2):
        await lab.client.signal(asked["task"], asked["signal"], "YES")
        await lab.client.signal(asked["task"], asked["signal"], False)
    lab.open_gate("notified")
    lab.test.assertEqual([await _result(lab, task) for task in tasks], [[20], True])


async def an_interrupted_notify_keeps_its_signal_and_its_key(lab):
    await lab.create_queue_for_deaths(lab.queue, 20)
    old = await lab.worker("questions:main")
    task = await lab.client.submit(lab.queue, {"amounts": [20]})
    await lab.recorded("asked")
    await old.kill()
    lab.open_gate("notified")

    new = await lab.worker("questions:main")
    await lab.client.signal(task, await _signal_for(lab, task, 20), True)
    lab.test.assertEqual(await _result(lab, task), [20])
    before, after = [(asked["signal"], asked["key"]) for asked in lab.records("asked")]
    lab.test.assertEqual(before, after)
    lab.test.assertNotIn("after an attempt that ended", new.output)


async def another_text_holds_the_task_until_it_is_accepted(lab):
    lab.open_gate("notified")
    old = await lab.worker("questions")
    task = await lab.client.submit(lab.queue, {"amounts": [20]})
    signal = await _signal_for(lab, task, 20)
    await old.kill()
    await lab.client.submit(lab.queue, {"amounts": [30]})

    unchanged = await lab.command("check", "questions" + lab.package.extension)
    lab.test.assertEqual(await unchanged.ended(), 0, unchanged.output)
    changed = await lab.command("check", "questions" + lab.package.extension, FEE="5")
    lab.test.assertEqual(await changed.ended(), 1)
    lab.test.assertIn(OTHER_TEXT, changed.output)
    lab.test.assertEqual(len(lab.records("asked")), 1)

    await lab.client.signal(task, signal, True)
    await lab.worker("questions", FEE="5")
    await _parks(lab, task, OTHER_TEXT)
    lab.test.assertEqual(_paid(lab), [])
    await lab.broker.ctl("tasks", "accept", task)
    lab.test.assertEqual(await _result(lab, task), [25])


async def a_retry_waits_again_or_asks_again(lab):
    lab.open_gate("notified")
    worker = await lab.worker("questions")
    timed_out = await lab.client.submit(lab.queue, {"amounts": [20], "timeout": "1ms"})
    lab.test.assertEqual((await lab.reaches(timed_out, "dead_lettered")).error.type, "WaitTimeout")
    await lab.retry(timed_out)
    retried = (await lab.client.get(timed_out)).retried_as
    await lab.reaches(retried, "dead_lettered")
    timers = [entry for entry in await lab.client.steps(retried) if entry.tag == "timer" and "ms" in entry.value]
    lab.test.assertEqual([timer.attempt for timer in timers], [1])
    lab.test.assertEqual(len(lab.records("asked")), 1)

    failed = await lab.client.submit(lab.queue, {"amounts": [30], "fails": True})
    old = await _signal_for(lab, failed, 30)
    await lab.client.signal(failed, old, True)
    await lab.reaches(failed, "dead_lettered")
    await lab.retry(failed, "--from-step", "quote")
    retried = (await lab.client.get(failed)).retried_as
    new = await _signal_for(lab, retried, 30)
    await lab.client.signal(retried, old, False)
    await lab.client.signal(retried, new, True)
    await lab.reaches(retried, "dead_lettered")
    lab.test.assertEqual(_paid(lab), [30, 30])
    _, first, second = lab.records("asked")
    lab.test.assertEqual([first["signal"], second["signal"]], [old, new])
    lab.test.assertNotEqual(first["key"], second["key"])
    lab.test.assertNotIn("other arguments", worker.output)


async def the_reason_of_a_park_has_the_texts_that_fit(lab):
    await lab.worker("questions")
    texts = ['"\n😀' * 100, 'Is "a" or "b"; asks "c"?', "x" * 400, "y"]
    task = await lab.client.submit(lab.queue, {"texts": texts})
    info = await lab.reaches(task, "parked")
    asked = {entry.value["signal"]: entry.value["question"] for entry in await lab.client.steps(task) if entry.tag == "step"}
    shown = ['"\n😀' * 74 + '"…', texts[1], "", ""]
    lab.test.assertEqual(info.questions, tuple(map(Question, asked, shown)))
    lab.test.assertEqual(info.signals, tuple(asked))
    lab.test.assertIn("; asks " + json.dumps(shown[0], ensure_ascii=False), info.detail)
    for signal, text in asked.items():
        await lab.client.signal(task, signal, text == "y")
    lab.test.assertEqual(await _result(lab, task), [False, False, False, True])


async def python_continues_a_question_that_the_package_has_asked(lab):
    lab.open_gate("notified")
    worker = await lab.worker("questions")
    task = await lab.client.submit(f"{lab.queue}-blocking", 20)
    signal = await _signal_for(lab, task, 20)
    await worker.kill()

    def notify(signal):
        raise AssertionError("a recorded step has run again")

    @workflow(f"{lab.queue}-blocking")
    async def relay(ctx):
        return await ctx.ask("refund", "Refund 20 €?", notify=notify)

    await lab.client.signal(task, signal, True)
    async with lab.client.working(relay):
        lab.test.assertIs(await _result(lab, task), True)
    entries = [(entry.tag, entry.name, entry.value) for entry in await lab.client.steps(task) if entry.tag not in ("", "again")]
    expected = [
        ("step", "refund", {"signal": signal, "question": "Refund 20 €?"}),
        ("step", "refund/notify", None),
        ("begin", f"refund/{signal}", {}),
        ("wait", f"refund/{signal}", {"signal": signal, "number": 1}),
    ]
    lab.test.assertEqual(entries, expected)
