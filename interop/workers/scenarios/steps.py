"""Durable steps, waits, children and output. A task's `do` names its handler."""

import asyncio
import hashlib
from contextlib import aclosing

from danube_tasks import Refused, TaskFailed, worker
from lab import PATIENCE_S, POLL_S, ROUNDS


async def a_handler_continues_from_its_log(lab):
    begun = await _begin_in_python(lab)
    process = await lab.worker("steps")
    await _check_all(
        lab,
        *_IN_ANY_PROCESS,
        _a_chord_spawns_each_part_once,
        _an_outcome_outlives_the_child,
        _a_retry_keeps_the_steps_before_the_failure,
        _steps_are_matched_by_name,
        _retries_count_from_the_last_step,
        _an_early_signal_is_kept_and_a_repeated_one_is_ignored,
        _a_signal_of_the_wrong_type_is_skipped,
        _a_park_names_a_large_fan_out_as_the_handler_does,
        _a_timeout_is_recorded,
        _a_retry_repeats_a_wait_that_has_failed,
        _a_failed_or_cancelled_child_ends_the_join,
        _a_permanent_error_is_recorded,
        _misuse_is_refused,
        _a_caught_error_is_not_recorded,
        _a_replay_keeps_the_winner_of_a_race,
    )
    await process.prints('skips a signal "limit" that does not fit its type')
    await process.prints('caught an unrecorded error of step "flaky", which runs again at each delivery')
    await lab.client.signal(begun, "approval", True)
    lab.test.assertEqual((await _result(lab, begun), _ran(lab, begun)), ("xy", ["write"]))


async def a_handler_does_the_same_in_a_child_process(lab):
    await lab.worker("steps", "--processes", "1")
    # The one child runs a task at a time, so a check's time limit must not include the other checks.
    for check in _IN_ANY_PROCESS:
        await check(lab)


async def a_kill_repeats_only_the_running_step_and_replaces_its_output(lab):
    await lab.create_queue_for_deaths(lab.queue, 2)
    process = await lab.worker("steps:main")
    task = await _submit(lab, "stream")
    reader = _Reader(lab, task)
    await reader.read(until="a1 b1 c1 d1 ")
    await process.kill()
    lab.open_gate("finish")
    await lab.worker("steps:main")
    end = await reader.read()
    lab.test.assertEqual((end.state, reader.text, await _result(lab, task)), ("done", "a1 b1 c2 d2 ", "a1 b1 c2 d2 "))
    lab.test.assertEqual(_ran(lab, task), ["a", "c", "c"])
    for record, name in zip(lab.records("ran"), ("first", "second", "second"), strict=True):
        lab.test.assertEqual(record["key"], hashlib.sha256(f"{record['task_key']}:{name}".encode()).hexdigest()[:32])
    lab.test.assertEqual([event async for event in lab.client.output(task, after=end.id)], [])


async def waiting_in_every_slot_for_the_own_queue_logs_a_warning(lab):
    for _ in range(4):
        await _submit(lab, "block_on_own_queue")
    process = await lab.worker("steps:main")
    await process.prints(f"all 4 slot(s) of this worker wait for tasks of its own queue {lab.queue}, which may never start")
    lab.test.assertEqual(process.output.count("ctx.join"), 1)


class _Reader:
    """Assembles a task's output as a browser does, and reconnects for each `read`."""

    def __init__(self, lab, task):
        self._lab, self._task = lab, task
        self._after = None
        self.parts = {}

    @property
    def text(self):
        return "".join(self.parts.values())

    async def read(self, until=None):
        async with asyncio.timeout(PATIENCE_S), aclosing(self._lab.client.output(self._task, after=self._after)) as events:
            async for event in events:
                self._after = event.id
                if event.kind == "begin":
                    self.parts[event.part] = ""
                elif event.kind == "chunks":
                    self.parts[event.part] += "".join(event.data)
                if self.text == until:
                    break
        return event


async def _check_all(lab, *checks):
    async with asyncio.TaskGroup() as group:
        for check in checks:
            group.create_task(check(lab))


def _submit(lab, do, **data):
    return lab.client.submit(lab.queue, {"do": do, **data})


def _result(lab, task):
    return lab.client.result(task, timeout=PATIENCE_S)


def _ran(lab, task):
    return [record["step"] for record in lab.records("ran") if record["task"] == task]


async def _recorded(lab, task):
    return [(entry.tag, entry.name) for entry in await lab.client.steps(task) if entry.tag and entry.name != "step names"]


async def _entry(lab, task, kind):
    async with asyncio.timeout(PATIENCE_S):
        while not (found := [entry for entry in await lab.client.steps(task) if entry.kind == kind]):
            await asyncio.sleep(POLL_S)
    return found[0]


async def _parks(lab, task, reason):
    async with asyncio.timeout(PATIENCE_S):
        while reason not in (info := await lab.reaches(task, "parked", "done", "dead_lettered", "blocked")).detail:
            lab.test.assertEqual(info.state, "parked", info.error)
            await asyncio.sleep(POLL_S)


async def _begin_in_python(lab):
    """Returns a task of `research` that this process has run up to its wait, for the package under test to continue."""

    @worker(lab.queue, retries=2, backoff="1ms")
    async def research(ctx):
        if ctx.data["do"] == "echo":
            return ctx.data["value"]
        questions = await ctx.step("plan", lambda: ["x", "y"])
        await ctx.join(await ctx.spawn_many("ask", lab.queue, [{"do": "echo", "value": text} for text in questions]))
        await ctx.wait("approval", timeout="3d")

    async with lab.client.working(research):
        task = await _submit(lab, "research")
        await _parks(lab, task, 'waiting for signal "approval"')
    return task


async def _waiting_parents_leave_their_slots_to_their_children(lab):
    async def check():
        task = await _submit(lab, "research")
        await _parks(lab, task, 'waiting for signal "approval"')
        await lab.client.signal(task, "approval", True)
        reader = _Reader(lab, task)
        await reader.read()
        lab.test.assertEqual((await _result(lab, task), reader.parts), ("ab", {"write": "ab"}))
        lab.test.assertEqual(_ran(lab, task), ["plan", "write"])
        waits = [("timer", "approval"), ("wait", "approval"), ("sleep", "embargo")]
        lab.test.assertEqual(await _recorded(lab, task), [("step", "plan"), ("spawn", "ask"), *waits, ("step", "write")])
        entries = {entry.tag: entry for entry in await lab.client.steps(task)}
        values = [entries[tag].value for tag, _ in waits]
        lab.test.assertEqual(values, [{"ms": 259_200_000}, {"signal": "approval", "number": 1}, {"ms": 20}])
        lab.test.assertGreaterEqual((entries["step"].at - entries["sleep"].at).total_seconds(), 0.02)
        with lab.test.assertRaises(Refused):
            await lab.client.signal(task, "approval", False)

    await asyncio.gather(*(check() for _ in range(4)))


async def _a_chord_spawns_each_part_once(lab):
    parts = 3_000 if ROUNDS else 1_001
    task = await _submit(lab, "chord", parts=parts)
    lab.test.assertEqual(await _result(lab, task), list(range(0, 2 * parts, 2)))
    entries = await lab.client.steps(task)
    spawns = [(entry.name, entry.count, entry.attempt) for entry in entries if entry.kind == "spawn"]
    lab.test.assertEqual(spawns[:2], [("parts", 1_000, 1), ("parts/2", min(1_000, parts - 1_000), 1)])
    lab.test.assertEqual(len({entry.task for entry in entries if entry.kind == "outcome"}), parts)


async def _an_outcome_outlives_the_child(lab):
    queue = f"{lab.queue}-deleted"
    async with lab.client.working(worker(queue)(lambda ctx: ctx.data + 1)):
        task = await _submit(lab, "join_later", queue=queue)
        await _entry(lab, task, "outcome")
    await lab.broker.ctl("topics", "delete", queue)
    await lab.client.signal(task, "go")
    lab.test.assertEqual(await _result(lab, task), 21)


async def _a_retry_keeps_the_steps_before_the_failure(lab):
    task = await _submit(lab, "repair", needs=str(lab.directory / "repaired"))
    with lab.test.assertRaisesRegex(TaskFailed, 'step "deploy" failed: PermanentError: it is missing'):
        await _result(lab, task)
    lab.open_gate("repaired")
    await lab.retry(task)
    lab.test.assertEqual(await _result(lab, task), ["built", "deployed"])
    retry = (await lab.client.get(task)).retried_as
    lab.test.assertEqual((_ran(lab, task), _ran(lab, retry)), (["build", "deploy"], ["deploy"]))


async def _steps_are_matched_by_name(lab):
    task = await _submit(lab, "reorder")
    lab.test.assertEqual(await _result(lab, task), ["new0 of attempt 2", "b1 of attempt 1", "a0 of attempt 1", "b2 of attempt 1"])
    lab.test.assertEqual([name for _, name in await _recorded(lab, task)], ["a", "b", "b#2", "gone", "new"])


async def _retries_count_from_the_last_step(lab):
    lab.test.assertEqual(await _result(lab, await _submit(lab, "progress_in_each_attempt")), 5)


async def _a_recorded_step_makes_the_last_attempt_the_first(lab):
    lab.test.assertEqual(await _result(lab, await _submit(lab, "progress_in_the_last_attempt")), [3, False])


async def _a_failed_attempt_records_the_steps_of_its_other_branches(lab):
    lab.test.assertEqual(await _result(lab, await _submit(lab, "fail_beside_a_step")), [1, 2])


async def _a_caught_error_is_not_recorded(lab):
    task = await _submit(lab, "catch_unrecorded")
    await _parks(lab, task, 'waiting for signal "go"')
    await lab.client.signal(task, "go")
    await _result(lab, task)
    lab.test.assertEqual(_ran(lab, task), ["flaky", "flaky"])


async def _a_replay_keeps_the_winner_of_a_race(lab):
    task = await _submit(lab, "race")
    await _parks(lab, task, 'waiting for signal "go"')
    await lab.client.cancel((await _entry(lab, task, "spawned")).children[0])
    await _entry(lab, task, "outcome")
    await lab.client.signal(task, "go")
    lab.test.assertIs(await _result(lab, task), False)


async def _only_values_are_stored_and_a_large_one_fails_at_once(lab):
    task = await _submit(lab, "large")
    with lab.test.assertRaisesRegex(TaskFailed, 'step "huge" failed: StepTooLarge'):
        await _result(lab, task)
    measured, huge = await lab.client.steps(task)
    lab.test.assertEqual((measured.payload, huge.is_failure, _ran(lab, task)), (b"2097152", True, ["huge"]))


async def _an_early_signal_is_kept_and_a_repeated_one_is_ignored(lab):
    task = await _submit(lab, "collect")
    for name, value, click in (("veto", 0, None), ("vote", 1, "click"), ("vote", 2, "click"), ("vote", 3, None)):
        await lab.client.signal(task, name, value, id=click)
    lab.test.assertEqual(await _result(lab, task), ["veto", 0, 1, 3])
    lab.test.assertEqual(await _recorded(lab, task), [("wait", "veto|vote"), ("wait", "vote"), ("wait", "vote#2")])


async def _a_signal_of_the_wrong_type_is_skipped(lab):
    task = await _submit(lab, "typed_wait")
    for value in ("plenty", None, 5):
        await lab.client.signal(task, "limit", value)
    lab.test.assertEqual(await _result(lab, task), [5, 0])


async def _a_park_names_a_large_fan_out_as_the_handler_does(lab):
    await _parks(lab, await _submit(lab, "unanswered_fan_out"), 'waiting for 1 child of "ask"')


async def _a_timeout_is_recorded(lab):
    task = await _submit(lab, "time_out")
    await _parks(lab, task, 'waiting for signal "go"')
    await lab.client.signal(task, "answer", "late")
    await lab.client.signal(task, "go")
    lab.test.assertEqual(await _result(lab, task), ["silence", "other", "late"])


async def _a_retry_repeats_a_wait_that_has_failed(lab):
    task = await _submit(lab, "ask_again", gate=str(lab.directory / "long-timeout"))
    with lab.test.assertRaisesRegex(TaskFailed, "WaitTimeout"):
        await _result(lab, task)
    failure = (await lab.client.steps(task))[-1]
    lab.test.assertEqual((failure.tag, failure.is_failure, failure.value["type"]), ("wait", True, "WaitTimeout"))
    lab.open_gate("long-timeout")
    await lab.retry(task)
    retry = (await lab.client.get(task)).retried_as
    await _parks(lab, retry, 'waiting for signal "answer"')
    await lab.client.signal(retry, "answer", 42)
    lab.test.assertEqual((await _result(lab, task), _ran(lab, retry)), (42, []))
    timers = [entry.value for entry in await lab.client.steps(retry) if entry.tag == "timer"]
    lab.test.assertEqual(timers, [{"ms": 1}, {"expired": True}, {"ms": 86_400_000}])


async def _a_failed_or_cancelled_child_ends_the_join(lab):
    task = await _submit(lab, "supervise")
    hanging = (await _entry(lab, task, "spawned")).children[2]
    reader = _Reader(lab, hanging)
    # A reader that leaves cancels nothing, and a cancellation ends the stream.
    await reader.read(until="hanging")
    await _parks(lab, hanging, 'waiting for signal "never"')
    lab.test.assertEqual((await lab.client.get(hanging)).parent, task)
    await lab.client.cancel(hanging)
    end = await reader.read()
    lab.test.assertEqual((end.kind, end.state, reader.parts), ("end", "cancelled", {"main": "hanging"}))
    lab.test.assertEqual(await _result(lab, task), [1, "PermanentError", "cancelled", "no paper"])
    lab.test.assertEqual(await _recorded(lab, task), [("spawn", "work"), ("join", "work")])


async def _a_permanent_error_is_recorded(lab):
    task = await _submit(lab, "compensate")
    await _parks(lab, task, 'waiting for signal "go"')
    await lab.client.signal(task, "go")
    lab.test.assertEqual(await _result(lab, task), ["charge", "PermanentError", "card declined"])
    lab.test.assertEqual(_ran(lab, task), ["charge", "refund"])


async def _concurrent_branches_park_together_after_their_steps(lab):
    task = await _submit(lab, "branches")
    await _parks(lab, task, 'waiting for signal "a" or "b"')
    lab.test.assertEqual(await _recorded(lab, task), [("step", "slow"), ("step", "after slow")])
    await lab.client.signal(task, "b", 2)
    await lab.client.signal(task, "a", 1)
    lab.test.assertEqual((await _result(lab, task), _ran(lab, task)), ([1, 2, "worked"], ["after slow"]))


async def _a_caught_park_records_nothing(lab):
    task = await _submit(lab, "swallow")
    await _parks(lab, task, 'waiting for signal "go"')
    await lab.client.signal(task, "go", "real")
    lab.test.assertEqual((await _result(lab, task), _ran(lab, task)), ("real", ["keep"]))


async def _misuse_is_refused(lab):
    task = await _submit(lab, "misuse")
    found = await _result(lab, task)
    lab.test.assertRegex(found["fan_out"], r"StepLogFull: the log has room for 997\d children, not 9990;")
    lab.test.assertNotIn(("spawn", "ask"), await _recorded(lab, task))
    lab.test.assertIsNone(found["twins"][0])
    lab.test.assertRegex(found["twins"][1], '^StepRefused: step "twin" was refused: Invalid: ')
    lab.test.assertRegex(found["nested"], '^StepFailed: step "outer" failed: StepRefused: step "inner" was refused: Invalid: ')
    lab.test.assertRegex(found["wait"], '^StepFailed: step "waits" failed: StepRefused: step "inner" was refused: Invalid: ')
    lab.test.assertRegex(found["name"], "^StepRefused: .* Invalid: ")
    lab.test.assertRegex(found["target"], "^StepRefused: .* Invalid: .*only brokers write to it")
    lab.test.assertRegex(found["chunk"], "^OutputTooLarge: ")


async def _only_a_successful_attempt_submits_with_its_ack(lab):
    task = await _submit(lab, "follow_up")
    await _result(lab, task)
    lab.test.assertEqual(await _recorded(lab, task), [("submit", "submit_with_ack")])
    async with asyncio.timeout(PATIENCE_S):
        while not (children := [info.id for info in await lab.client.tasks(root=task) if info.id != task]):
            await asyncio.sleep(POLL_S)
    lab.test.assertEqual([await _result(lab, child) for child in children], [4])


_IN_ANY_PROCESS = (
    _waiting_parents_leave_their_slots_to_their_children,
    _only_values_are_stored_and_a_large_one_fails_at_once,
    _concurrent_branches_park_together_after_their_steps,
    _a_caught_park_records_nothing,
    _a_recorded_step_makes_the_last_attempt_the_first,
    _a_failed_attempt_records_the_steps_of_its_other_branches,
    _only_a_successful_attempt_submits_with_its_ack,
)
