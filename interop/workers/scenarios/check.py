"""`danube-tasks check` prints the same report in both packages, and both test contexts continue a saved log."""

import asyncio
import json
import signal
from urllib.request import urlopen

from danube_tasks import Refused, worker, workflow
from danube_tasks.testing import local_broker
from lab import PATIENCE_S
from long_deadlines import BLOCKED_LOOP

from scenarios.steps import _entry

NOTICE = "No step runs, and ctx sends nothing. All other code of the modules, middleware and handlers does run."
RENAMED = "would run `charge_card`, but has not reached its recorded `charge`"


async def _waiting(lab, flows, **variables):
    """Returns a task for each flow, which the old code has run up to its wait."""
    tasks = [await lab.client.submit(lab.queue, flow) for flow in flows]
    process = await lab.worker("check", PARTS=f"{lab.queue}-parts", **variables)
    for task in tasks:
        await lab.reaches(task, "parked")
    process.send(signal.SIGTERM)
    await process.ended()
    return tasks


async def _check(lab, code, *flags, **variables):
    """Returns the lines of the report."""
    steps_before = len(lab.records("step"))
    process = await lab.command("check", f"check{lab.package.extension}", *flags, PARTS=f"{lab.queue}-parts", **variables)
    lab.test.assertEqual(await process.ended(), code)
    lab.test.assertEqual(len(lab.records("step")), steps_before)
    notice, *lines = process.output.splitlines()
    lab.test.assertEqual(notice, NOTICE)
    return lines


async def a_check_groups_what_would_be_held_now_or_after_a_wait(lab):
    flows = ["renamed"] * 4 + ["emptied", "raises", "reordered", "removed_before_join", "removed_beside_sleep"]
    tasks = await _waiting(lab, [*flows, "requests", "removed", "patched", "removed_beside_backoff", "sorted_midway"])
    title = f"{lab.queue} (flow): 14 unfinished tasks with a step log"
    lab.test.assertEqual(await _check(lab, 0), [title, "passed: 14 tasks"])
    expected = [
        title,
        f"  4 would be held: {RENAMED}",
        f"    {tasks[0]}, {tasks[1]}, {tasks[2]}, ...",
        "  1 would be held: would return, but has not reached its recorded `charge`",
        f"    {tasks[4]}",
        "  1 would be held: would fail with TypeError, but has not reached its recorded `go`",
        "    TypeError: no such field",
        f"    {tasks[5]}",
        "  1 would be held: would run `ship`, but has not reached its recorded `notify`",
        f"    {tasks[12]}",
        "  2 may be held after a wait: would continue, but has not reached its recorded `notify`",
        f"    {tasks[7]}, {tasks[8]}",
        "  1 may be held after a wait: would confuse the calls of `pay`, whose arguments were recorded in another order",
        f"    {tasks[6]}",
        "  1 not checked: the handler needs a response from the broker outside a step",
        f"    {tasks[9]}",
        "  1 with a warning: does not reach its recorded `notify`",
        "    it is held at any new call that may be this one under another name",
        f"    {tasks[10]}",
        "  1 with a warning: calls `pay` with other arguments than it has recorded",
        f"    {tasks[13]}",
        "failed: 11 of 14 tasks",
    ]
    lab.test.assertEqual(await _check(lab, 1, "--concurrency=5", DEPLOY="new"), expected)


async def a_check_says_what_a_plain_worker_would_repeat(lab):
    tasks = await _waiting(lab, ["renamed", "emptied", "raises"], PLAIN="1")
    expected = [
        f"{lab.queue} (flow): 3 unfinished tasks with a step log",
        f"  1 may repeat or skip an effect: {RENAMED}",
        f"    {tasks[0]}",
        "  1 may repeat or skip an effect: would return, but has not reached its recorded `charge`",
        f"    {tasks[1]}",
        "  1 would fail: TypeError",
        "    no such field",
        f"    {tasks[2]}",
        "failed: 3 of 3 tasks",
    ]
    lab.test.assertEqual(await _check(lab, 1, DEPLOY="new", PLAIN="1"), expected)


async def a_check_finds_values_that_do_not_fit_even_if_the_handler_catches_that_or_still_waits(lab):
    @worker(f"{lab.queue}-parts")
    async def part(ctx):
        return await ctx.wait("go") if ctx.data == "never" else ctx.data

    _, parent = await _waiting(lab, ["retyped", "retyped_child"])
    async with lab.client.working(part):
        await _entry(lab, parent, "outcome")
    lines = await _check(lab, 1, DEPLOY="new")
    lab.test.assertIn("  1 cannot read a recorded value: the value of step `quote` does not fit its type", lines)
    lab.test.assertIn("  1 cannot read a recorded value: a result of `ask` does not fit its type", lines)


async def a_step_that_was_killed_without_a_record_causes_warnings(lab):
    """The environment selects its name, so the source shows no rename."""
    await lab.create_queue_for_deaths(lab.queue, 20)
    task = await lab.client.submit(lab.queue, "interrupted")
    old = await lab.worker("check")
    await lab.recorded("charging")
    unknown = "1 with a warning: is running or was interrupted, so its current step is unknown"
    lab.test.assertIn(unknown, (await _check(lab, 0))[1])
    await old.kill()
    await lab.reaches(task, "waiting", "retrying")
    lab.test.assertIn(unknown, (await _check(lab, 0))[1])
    new = await lab.worker("check", DEPLOY="new")
    await new.prints("runs `charge_card` after `quote` took an entry with other arguments")
    await new.prints("runs `charge_card` after an attempt that ended without a record")
    await lab.recorded("shipped")
    lab.test.assertNotIn("runs `ship` after an attempt", new.output)


async def a_check_has_no_effect_through_the_context_or_its_client(lab):
    (task,) = await _waiting(lab, ["sends"])
    await lab.client.signal(task, "start")
    before = await lab.client.steps(task)
    await _check(lab, 0)
    lab.test.assertEqual(len(lab.records("sent")), 1)
    lab.test.assertEqual(await lab.client.steps(task), before)
    info = await lab.client.get(task)
    lab.test.assertNotEqual(info.state, "cancelled")
    lab.test.assertNotEqual(info.status, "checked")
    with lab.test.assertRaises(Refused):
        await lab.client.tasks(f"{lab.queue}-parts")


async def a_check_reads_every_partition_of_a_pattern_and_the_whole_of_a_long_log(lab):
    await lab.broker.ctl("topics", "create", lab.queue, "--intent", "task_queue", "--partitions", "3")
    await _waiting(lab, ["long", *["renamed"] * 5])
    lines = await _check(lab, 1, DEPLOY="new", QUEUE=lab.queue.replace("default", "*"))
    lab.test.assertEqual((lines[1], lines[-1]), (f"  6 would be held: {RENAMED}", "failed: 6 of 6 tasks"))


async def a_check_passes_before_the_first_deploy(lab):
    title = f"{lab.queue} (flow): 0 unfinished tasks with a step log"
    passed = [title, "  its queue or subscription does not exist yet", "passed: 0 tasks"]
    lab.test.assertEqual(await _check(lab, 0), passed)
    (task,) = await _waiting(lab, ["renamed"])
    # A subscription with another name would run the waiting task again.
    renamed = await _check(lab, 1, SUBSCRIPTION="others")
    lab.test.assertRegex(renamed[1], "^  incomplete: .*has no subscription `others`")
    lab.test.assertEqual(renamed[2], "failed: 0 of 0 tasks; the check of 1 worker is incomplete")
    await lab.client.cancel(task)
    lab.test.assertEqual(await _check(lab, 0, SUBSCRIPTION="others"), passed)
    # Neither of these shows that no task exists.
    lab.test.assertRegex((await _check(lab, 1, QUEUE=f"{lab.queue}/*"))[1], "^  incomplete: .*matches no queue")
    if not lab.package.is_python:
        lab.test.assertRegex((await _check(lab, 1, f"--url={lab.broker.console_url}/v1"))[1], "^  incomplete: ")


async def a_check_names_stranded_deferrals_and_skipped_signals_and_can_fail_on_skipped_calls(lab):
    process = await lab.worker("check", PARTS=f"{lab.queue}-parts")
    moved, defers, widened, dead = [
        await lab.client.submit(lab.queue, flow) for flow in ("moved", "defers", "widened", "retried")
    ]
    await lab.client.signal(widened, "amount", 12.5)
    await process.prints('skips a signal "amount"')
    await lab.client.signal(dead, "paid")
    await lab.reaches(dead, "dead_lettered")
    retried = (await lab.client.retry(dead, from_step="quote")).new_task
    for task in (moved, defers, widened, retried):
        await lab.reaches(task, "parked")
    process.send(signal.SIGTERM)
    await process.ended()
    lab.test.assertEqual((await _check(lab, 0, "--fail-on-skipped"))[-1], "passed: 4 tasks")
    title = f"{lab.queue} (flow): 4 unfinished tasks with a step log"
    skipped = ["    it is held at any new call that may be this one under another name"]
    warnings = [
        f"  1 with a warning: has deferred `refund` to {lab.queue}-parts, which the checked code does not use",
        "    keep a worker on that queue until these tasks have ended",
        f"    {defers}",
        "  1 with a warning: would take a signal `amount` that the deployed code has left",
        "    if that code has skipped it for its type, resume the task after the deploy, or send a corrected signal",
        f"    {widened}",
    ]
    both = ["  2 with a warning: does not reach its recorded `charge`", *skipped, f"    {moved}, {retried}"]
    lab.test.assertEqual(await _check(lab, 0, DEPLOY="new"), [title, *both, *warnings, "passed: 4 tasks"])
    failed = ["  1 would skip a recorded call: does not reach its recorded `charge`", *skipped, f"    {moved}"]
    warnings += ["  1 with a warning: does not reach its recorded `charge`", *skipped, f"    {retried}"]
    expected = [title, *failed, *warnings, "failed: 1 of 4 tasks"]
    lab.test.assertEqual(await _check(lab, 1, "--fail-on-skipped", DEPLOY="new"), expected)
    await lab.client.resume(widened)
    await lab.reaches(widened, "waiting")
    lab.test.assertIn(warnings[3], await _check(lab, 0, DEPLOY="new"))


async def a_check_fails_if_it_cannot_replay_a_task(lab):
    await _waiting(lab, ["misbehaves"], FAULT="none")
    complaints = {
        "hangs": "1 not checked: the replay has not ended within --timeout",
        "blocks": "failed: a handler has blocked the event loop",
        "exits": "failed: ",
        "runs": "error: a module starts workers during the check",
    }
    timeouts = {"hangs": "3s", "blocks": "3s", "exits": "10min", "runs": "10min"}
    examined = {"blocks": {"LONG_DEADLINES": " ".join(lab.long_deadlines - {BLOCKED_LOOP})}}
    checks = (_check(lab, 1, f"--timeout={timeouts[fault]}", FAULT=fault, **examined.get(fault, {})) for fault in complaints)
    reports = await asyncio.gather(*checks)
    for complaint, lines in zip(complaints.values(), reports, strict=True):
        lab.test.assertIn(complaint, "\n".join(lines))


async def a_check_fails_without_the_permission_to_read_its_queue(lab):
    broker = await lab.stack.enter_async_context(local_broker("--auth-mode", "auto-tls"))
    ca = f"--ca={broker.data_dir / 'tls/ca.pem'}"
    as_admin = (ca, f"--token-file={broker.data_dir / 'tls/bootstrap_admin.token'}")
    await broker.ctl("topics", "create", lab.queue, "--intent", "task_queue", *as_admin)
    token = await broker.ctl("security", "tokens", "issue", "--subject", "ann", *as_admin)
    url = f"--url={broker.url if lab.package.is_python else broker.console_url}"
    await _check(lab, 0, url, *as_admin)
    lines = await _check(lab, 1, url, ca, DANUBE_TOKEN=token.strip())
    lab.test.assertRegex(lines[1], "^  incomplete: .*ann")


async def a_test_context_continues_a_saved_log_and_refuses_a_part_of_one(lab):
    @workflow(lab.queue)
    async def order(ctx):
        await ctx.step(ctx.data, lambda: "r\u00e9ceipt")
        await ctx.join(await ctx.spawn("pack", f"{lab.queue}-packing"))

    def get(path):
        with urlopen(f"{lab.broker.console_url}/v1/{path}", timeout=PATIENCE_S) as response:
            return json.load(response)

    async with lab.client.working(order):
        task, renamed = [await lab.client.submit(lab.queue, name) for name in ("charge", "bill")]
        for parent in (task, renamed):
            await lab.reaches(parent, "parked")
            await _entry(lab, parent, "spawned")
    export = json.loads(await lab.broker.ctl("tasks", "export", task, "--output", "json"))
    listing = await asyncio.to_thread(get, f"topics{lab.queue}:unfinished")
    steps = await asyncio.to_thread(get, f"tasks{task}:steps")
    first_page = {**steps, "entries": steps["entries"][:1]}
    second_page = {**steps, "entries": steps["entries"][1:]}
    rest = ["r\u00e9ceipt", "packed", 1]
    cases = [
        (export, {}, [task, "charge", *rest]),
        (listing, {"id": task}, [task, "charge", *rest]),
        (listing, {"id": task, "data": 7}, [task, 7, *rest]),
        ([first_page, second_page], {"data": 7}, ["/default/test@0", 7, *rest]),
        (listing, {"id": renamed}, "would run `charge`, but has not reached its recorded `bill`"),
        (listing, {}, f"set `id` to one of its tasks, such as {task}, {renamed}"),
        (steps, {"replies": {}}, "`replies`"),
        (first_page, {}, f"it has 1 of {steps['len']} entries"),
        (second_page, {}, "entry 1 has the position 2"),
        ({**steps, "is_expired": True}, {}, "the log had expired"),
        ({**steps, "entries": [{**steps["entries"][0], "cut_from": 900}]}, {}, "the value of entry 1 is cut"),
        ({**steps, "entries": [{**steps["entries"][0], "kind": "Step"}]}, {}, "entry 1 has the unknown kind `Step`"),
        ({**steps, "now": 1.5}, {}, "a field `now` is missing"),
        ({"error": {"kind": "denied"}}, {}, "it is not an export"),
    ]
    arguments = []
    for number, (document, options, _) in enumerate(cases):
        file = lab.directory / f"log-{number}.json"
        file.write_text(json.dumps(document, ensure_ascii=False), encoding=("utf-8", "utf-8-sig", "utf-16")[number % 3])
        arguments.append(json.dumps({"log": str(file), "replies": {f"{lab.queue}-packing": "packed"}, **options}))
    process = await lab.program("check_saved", *arguments)
    lab.test.assertEqual(await process.ended(), 0)
    for (_, _, expected), record in zip(cases, lab.records("end"), strict=True):
        if isinstance(expected, str):
            lab.test.assertIn(expected, record["value"])
        else:
            lab.test.assertEqual(record["value"], expected)
