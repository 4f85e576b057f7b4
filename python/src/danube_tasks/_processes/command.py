"""Runs workers as a command: what `danube-tasks worker` and `manage.py danube_worker` have in common."""

import argparse
import dataclasses
import gc
import os
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from functools import partial

from .._client import Client
from .._run import Program
from .._transport.io import log
from .._values.duration import seconds
from .._worker import Worker
from .._workers.logs import log_to_stderr
from ..outbox import Relay
from ..outbox._store import Store
from .child_main import ChildProgram
from .child_process import CHILD_VARIABLE, DEFAULT_GRACE_S, ChildLimits
from .exit import exit_soon
from .launch import Launcher
from .memory import parse_size
from .pool import Pool
from .reload import RELOADED_VARIABLE, Reloader, Sources, follow_watcher

# The grace period of a worker's outbox relay. It is short, because the relay stops after the tasks, just before the exit.
_RELAY_GRACE_S = 1.0
# The garbage collector's default first threshold before Python 3.13, and from then on.
_OLD_GC_THRESHOLD = 700
_GC_THRESHOLD = 2_000
SHUTDOWN = """On Ctrl-C or SIGTERM, no new task starts, and running tasks have --grace to finish. Those that do not finish return
to the queue without using an attempt. A second Ctrl-C ends the wait."""


@dataclasses.dataclass(frozen=True)
class Application:
    """The application that a worker command runs. A supervisor, a child or a file watcher calls only the functions it needs."""

    workers: Callable[[], dict[str, Worker]]
    """Imports the workers. Their names are the same in every process."""
    client: Callable[[], Client]
    outbox: Callable[[], str | Store | None]
    """Returns the database whose outbox the worker relays, if there is one."""
    watched_modules: Callable[[], Iterable[str]]


class UsageError(Exception):
    """An error that is reported without a traceback."""


def _positive(text: str) -> int:
    if not (text.isascii() and text.isdigit() and int(text)):
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number from 1")
    return int(text)


def _size(text: str) -> int:
    try:
        return parse_size(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def add_log_level(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("--log-level", "-l", type=str.lower, choices=["debug", "info", "warning", "error"], default="info")


def add_worker_options(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("--concurrency", "-c", type=int, metavar="N", help="override the concurrency of each worker")
    add("--processes", type=_positive, metavar="N", help="run handlers in N supervised child processes, one task in each")
    add("--max-tasks-per-child", type=_positive, metavar="N", help="replace a child process after N tasks")
    add("--max-memory-per-child", type=_size, metavar="SIZE", help="limit a child's resident memory, such as 512MiB")
    add("--reload", action="store_true", help="restart when a source file changes, for development")
    add(
        "--grace",
        default=f"{DEFAULT_GRACE_S}s",
        metavar="DURATION",
        help="how long a shutdown waits for tasks and atexit (default: %(default)s)",
    )


@contextmanager
def as_usage_error() -> Iterator[None]:
    try:
        yield
    except (ValueError, OSError) as error:
        raise UsageError(error) from None


def _load(application: Application, options: argparse.Namespace) -> dict[str, Worker]:
    workers = application.workers()
    log_to_stderr(options.log_level)
    return workers


def _collect_less_often() -> None:
    """Raises the garbage collector's first threshold to the default of Python 3.13.

    At the old default, the pending requests of many tasks age quickly, and cause full collections that stall all tasks.
    """
    if gc.get_threshold()[0] == _OLD_GC_THRESHOLD:
        gc.set_threshold(_GC_THRESHOLD)


def _work(application: Application, options: argparse.Namespace, launcher: Launcher, grace_s: float) -> None:
    # The garbage collector is tuned before the application's modules are imported, since they may choose another threshold.
    _collect_less_often()
    # A worker that several modules import runs once.
    workers = dict({id(worker): (name, worker) for name, worker in _load(application, options).items()}.values())
    if options.concurrency is not None:
        with as_usage_error():
            override = partial(dataclasses.replace, concurrency=options.concurrency, _declares_concurrency=True)
            workers = {name: override(worker) for name, worker in workers.items()}
    client = application.client()
    limits = ChildLimits(options.max_tasks_per_child, options.max_memory_per_child, grace_s)
    pool = Pool(options.processes, limits, launcher, workers) if options.processes else None
    with as_usage_error():
        outbox = application.outbox()
        relay = None if outbox is None else Relay(outbox, client, grace=_RELAY_GRACE_S)
    log.info("connecting to %s; Ctrl-C waits up to %g s for running tasks", client._url, grace_s)
    program, code = Program(list(workers.values()), client, grace_s, pool), 1
    try:
        with relay or nullcontext():
            program.run()
        code = 0
    finally:
        exit_soon(code, program.has_grace)


def run_workers(application: Application, options: argparse.Namespace) -> int:
    """Runs this process as a worker, as a child of `--processes`, or as the file watcher of `--reload`.

    A child and a reloaded worker have the same arguments as the process that started them.
    """
    descriptors, watcher = os.environ.pop(CHILD_VARIABLE, None), os.environ.pop(RELOADED_VARIABLE, None)
    if not options.processes and (options.max_tasks_per_child or options.max_memory_per_child):
        raise UsageError("--max-tasks-per-child and --max-memory-per-child need --processes")
    if os.name != "posix" and (options.processes or options.reload):
        raise UsageError("--processes and --reload are not available on Windows")
    with as_usage_error():
        grace_s = seconds(options.grace)
    launcher = Launcher()
    sys.path.insert(0, os.getcwd())
    if descriptors:
        child = ChildProgram(descriptors, reports_memory=options.max_memory_per_child is not None)
        child.serve(_load(application, options), application.client())
    elif options.reload and not watcher:
        log_to_stderr(options.log_level)
        return Reloader(launcher, Sources(application.watched_modules()), grace_s).run()
    else:
        if watcher:
            follow_watcher(int(watcher))
        _work(application, options, launcher, grace_s)
    return 0
