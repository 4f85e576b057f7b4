"""The start and the exit of a worker's processes have deadlines, and the log says what was cut off."""

import os
import signal

from danube_tasks import TaskFailed
from lab import PATIENCE_S
from long_deadlines import DEFAULT_GRACE, LONG_S

# Longer than any process has for its exit without a grace period.
SLOW_FLUSH_S = 5.5
FOREVER_S = 600


async def _process_id(lab, **data):
    return await lab.client.result(await lab.client.submit(lab.queue, data), timeout=2 * PATIENCE_S)


async def _exit_hook_has_the_grace_period(lab, *flags):
    worker = await lab.worker("lifecycle", "--grace", "5 min", *flags)
    # Python calls the hook that is registered last first.
    await _process_id(lab, flush_s=FOREVER_S)
    await _process_id(lab, flush_s=SLOW_FLUSH_S)
    worker.send(signal.SIGTERM)
    await lab.recorded("flushed")
    lab.test.assertNotIn("--grace", worker.output)
    worker.send(signal.SIGTERM)
    await worker.ended()
    return worker


async def an_exit_hook_may_use_the_grace_period(lab):
    await _exit_hook_has_the_grace_period(lab)


async def the_exit_hook_of_a_child_may_use_the_grace_period(lab):
    supervisor = await _exit_hook_has_the_grace_period(lab, "--processes", "1")
    lab.test.assertRegex(supervisor.output, "killing child process .* raise --grace")


async def _replaced_child_is_killed(lab, grace, *flags):
    supervisor = await lab.worker("lifecycle", "--processes", "1", "--max-tasks-per-child", "1", *flags)
    await _process_id(lab, flush_s=FOREVER_S)
    await supervisor.prints(f"raise --grace above {grace}")
    lab.test.assertEqual(lab.records("flushed"), [])


async def a_replaced_child_that_does_not_exit_is_killed(lab):
    await _replaced_child_is_killed(lab, "10s")


async def the_default_grace_period_does_not_delay_the_replacement_of_a_child(lab):
    """The default is made longer than the scenario waits. Python reads its flags before that, so it is also given."""
    lab.long_deadlines |= {DEFAULT_GRACE}
    await _replaced_child_is_killed(lab, f"{LONG_S}s", f"--grace={LONG_S}s")


async def an_exit_hook_neither_hides_an_error_nor_changes_the_exit_code(lab):
    refused = await lab.worker("lifecycle", QUEUE="/missing/jobs", HOOK_EXIT_CODE="0")
    lab.test.assertEqual(await refused.ended(), 1)
    await refused.prints("error: ")
    stopped = await lab.worker("lifecycle", HOOK_EXIT_CODE="7")
    await _process_id(lab)
    stopped.send(signal.SIGTERM)
    lab.test.assertEqual(await stopped.ended(), 0)


async def an_exit_hook_that_is_cut_off_is_reported(lab):
    worker = await lab.worker("lifecycle", "--grace", "0s")
    await _process_id(lab, flush_s=FOREVER_S)
    worker.send(signal.SIGTERM)
    lab.test.assertEqual(await worker.ended(), 0)
    lab.test.assertRegex(worker.output, "exiting before the .* have finished.* raise --grace")


async def a_child_that_hangs_in_its_import_is_reported_and_replaced(lab):
    supervisor = await lab.worker("lifecycle", "--processes", "1", "--max-tasks-per-child", "2", "--grace", "5 min")
    first = await _process_id(lab, flush_s=0.1)
    (lab.directory / "hang").touch()
    await _process_id(lab)
    [hanging] = await lab.recorded("hanging")
    (lab.directory / "hang").unlink()
    lab.test.assertEqual([record["pid"] for record in lab.records("flushed")], [first])
    lab.test.assertNotIn(await _process_id(lab), (first, hanging["pid"]))
    lab.test.assertIn(f"process {hanging['pid']} has not imported the modules within", supervisor.output)


async def a_child_that_takes_no_task_is_reported_and_replaced(lab):
    """The child also survives its kill, as in a system call that hangs."""
    supervisor = await lab.worker("lifecycle", "--processes", "1")
    stopped = await _process_id(lab)
    (lab.directory / f"unkillable-{stopped}").touch()
    os.kill(stopped, signal.SIGSTOP)
    lab.stack.callback(os.kill, stopped, signal.SIGKILL)
    lab.test.assertNotEqual(await _process_id(lab), stopped)
    lab.test.assertIn("has not taken a task within", supervisor.output)
    lab.test.assertIn(f"child process {stopped} still exists", supervisor.output)


async def reload_kills_a_worker_that_ignores_its_signal(lab):
    (lab.directory / "hang").touch()
    watcher = await lab.worker("lifecycle", "--reload", "--grace", "0s")
    await lab.recorded("hanging")
    watcher.send(signal.SIGTERM)
    lab.test.assertEqual(await watcher.ended(), 1)
    lab.test.assertRegex(watcher.output, "killing the worker.* raise --grace")


async def control_characters_of_an_error_do_not_reach_the_terminal(lab):
    controls = "\x1b\x07\x7f\x9b\u202e"
    worker = await lab.worker("lifecycle")
    with lab.test.assertRaises(TaskFailed) as caught:
        await _process_id(lab, error=f"red{controls}")
    lab.test.assertEqual(caught.exception.message, f"red{controls}")
    await worker.prints("failed at attempt 1")
    lab.test.assertIn(r"\u202e", worker.output)
    lab.test.assertFalse(set(controls) & set(worker.output))
