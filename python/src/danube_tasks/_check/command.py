"""The command `danube-tasks check`.

Invariant: its exit code is 0 only if it has replayed every unfinished task with a step log, and has found nothing.
"""

import argparse
import asyncio
import os
import sys
from collections.abc import Callable

from .._client import Client
from .._errors import DanubeError
from .._processes.command import UsageError, as_usage_error
from .._processes.exit import exit_unless
from .._values.duration import seconds
from .._worker import Worker
from .._workers.group import RunnerGroup
from .._workers.logs import log_to_stderr
from .deploy import Deploy
from .dry_run import replay
from .report import Finding, Kind, Report, summary
from .unfinished import NewQueue, batches
from .watchdog import fail_if_blocked

NOTICE = "No step runs, and ctx sends nothing. All other code of the modules, middleware and handlers does run."
_CONCURRENCY_MAX = 1_024


def add_check_options(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("--concurrency", "-c", type=int, default=256, metavar="N", help="replay N tasks at a time (default: 256)")
    add("--timeout", default="60s", metavar="DURATION", help="how long the replay of a task may take (default: 60s)")
    add("--fail-on-skipped", action="store_true", help="fail instead of warning if the code does not reach a recorded call")
    # Log only errors, or a plain `@worker` would repeat each problem that the check finds for every task.
    parser.set_defaults(log_level="error")


def run_check(load: Callable[[], dict[str, Worker]], connect: Callable[[], Client], options: argparse.Namespace) -> int:
    """Runs the check, and returns its exit code. `load` imports the workers, and returns them by `module:name`."""
    with as_usage_error():
        timeout_s = seconds(options.timeout)
    if timeout_s <= 0:
        raise UsageError("--timeout must be positive")
    if not 1 <= options.concurrency <= _CONCURRENCY_MAX:
        raise UsageError(f"--concurrency must be a whole number from 1 to {_CONCURRENCY_MAX}")
    print(NOTICE, flush=True)
    RunnerGroup.refusal = 'a module starts workers during the check; do that only under `if __name__ == "__main__"`'
    sys.path.insert(0, os.getcwd())
    try:
        workers = load()
        log_to_stderr(options.log_level)
        deploy = Deploy([worker.topic for worker in workers.values()], options.fail_on_skipped)
        return asyncio.run(_check_all(connect(), workers, deploy, options.concurrency, timeout_s))
    except SystemExit:
        print("failed: the process has ended before the check", flush=True)
        return 1


async def _check_all(client: Client, workers: dict[str, Worker], deploy: Deploy, concurrency: int, timeout_s: float) -> int:
    fail_if_blocked(timeout_s)
    reports = []
    # A worker that several modules import is checked once.
    distinct = {id(worker): (name.rpartition(":")[2], worker) for name, worker in workers.items()}
    async with client:
        for name, worker in sorted(distinct.values(), key=lambda named: named[0]):
            report = Report(worker.topic, name)
            try:
                await _check(client, worker, deploy, report, concurrency, timeout_s)
            except NewQueue:
                report.is_new = True
            except (DanubeError, TimeoutError) as error:
                report.gap = str(error)
            print(report.text(), flush=True)
            reports.append(report)
    print(summary(reports), flush=True)
    code = 0 if all(report.has_passed for report in reports) else 1
    # A handler that hangs, or a thread of a module, would keep the process alive.
    exit_unless(lambda: False, code)
    return code


async def _check(client: Client, worker: Worker, deploy: Deploy, report: Report, concurrency: int, timeout_s: float) -> None:
    async for batch in batches(client, worker, concurrency):
        replays = [asyncio.create_task(replay(worker, task, deploy)) for task in batch]
        _, hanging = await asyncio.wait(replays, timeout=timeout_s)
        for task, running in zip(batch, replays, strict=True):
            if running in hanging:
                running.cancel()
                report.add(task.exported.id, [Finding(Kind.UNCHECKED, "the replay has not ended within --timeout")])
            else:
                report.add(task.exported.id, running.result())
        if hanging:
            # The check stops here, because each further replay that hangs would cost the whole timeout and stay in memory.
            report.gap = "stopped at a replay that has not ended"
            return
