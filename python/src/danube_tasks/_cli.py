"""The `danube-tasks` command."""

import argparse
import dataclasses
import importlib
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from ._child import CHILD_VARIABLE, ChildLimits
from ._child_main import ChildProgram
from ._client import Client
from ._duration import seconds
from ._errors import DanubeError
from ._exit import exit_soon
from ._first_process import exit_on, is_first_process
from ._io import log
from ._launch import Launcher
from ._logs import log_to_stderr
from ._memory import parse_size
from ._pool import Pool
from ._process import VERSION
from ._reload import RELOADED_VARIABLE, Reloader, Sources, follow_watcher
from ._run import Program
from ._worker import Worker

_SHUTDOWN = """On Ctrl-C or SIGTERM, no new task starts, and running tasks have --grace to finish. Those that do not finish return
to the queue without using an attempt. A second Ctrl-C ends the wait."""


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


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="danube-tasks", description="Runs Python workers for the Danube message broker.")
    parser.add_argument("--version", action="version", version=f"danube-tasks {VERSION}")
    commands = parser.add_subparsers(dest="command", required=True)
    add = commands.add_parser("worker", help="run the workers of modules", epilog=_SHUTDOWN).add_argument
    add("modules", nargs="+", metavar="MODULE", help="app.tasks or app/tasks.py; app.tasks:send selects one worker")
    add("--url", "--endpoint", help="the broker's address (default: $DANUBE_SERVICE_ADDR, or 127.0.0.1:6650)")
    add("--token-file", type=Path, metavar="FILE", help="a file with the token, which may be replaced (default: $DANUBE_TOKEN)")
    add("--ca", metavar="FILE", help="the certificate of the brokers' authority (default: $DANUBE_CA)")
    add("--concurrency", "-c", type=int, metavar="N", help="override the concurrency of each worker")
    add("--processes", type=_positive, metavar="N", help="run handlers in N supervised child processes, one task in each")
    add("--max-tasks-per-child", type=_positive, metavar="N", help="replace a child process after N tasks")
    add("--max-memory-per-child", type=_size, metavar="SIZE", help="limit a child's resident memory, such as 512MiB")
    add("--reload", action="store_true", help="restart when a source file changes, for development")
    add("--grace", default="10s", metavar="DURATION", help="how long a shutdown waits for running tasks (default: 10s)")
    add("--log-level", "-l", type=str.lower, choices=["debug", "info", "warning", "error"], default="info")
    return parser


def _module_name(target: str) -> str:
    """Returns the name of a target's module, and puts a file's directory on the Python path."""
    name = target.partition(":")[0]
    if name.endswith(".py") or os.sep in name:
        file = Path(os.path.abspath(name))
        root = Path.cwd() if file.parent.is_relative_to(Path.cwd()) else file.parent
        sys.path.insert(0, str(root))
        name = ".".join(file.relative_to(root).parts).removesuffix(".py")
    if not all(name.split(".")):
        raise UsageError(f"{target!r} is not a module name, such as app.tasks")
    return name


def _load(target: str) -> dict[str, Worker]:
    """Returns a target's workers by `module:name`."""
    name, selected = _module_name(target), target.partition(":")[2]
    try:
        module = importlib.import_module(name)
    except ModuleNotFoundError as error:
        if not f"{name}.".startswith(f"{error.name}."):
            raise
        raise UsageError(f"there is no module {name!r} in {Path.cwd()} or on the Python path") from None
    found = {key: value for key, value in vars(module).items() if issubclass(type(value), Worker)}
    if not found:
        raise UsageError(f'{name} has no workers; decorate a function with @worker("queue")')
    if selected and selected not in found:
        raise UsageError(f"{name} has no worker {selected!r}; it has {', '.join(found)}")
    return {f"{name}:{key}": worker for key, worker in found.items() if selected in ("", key)}


def _load_all(options: argparse.Namespace) -> dict[str, Worker]:
    workers = {name: worker for target in options.modules for name, worker in _load(target).items()}
    log_to_stderr(options.log_level)
    return workers


@contextmanager
def _as_usage_error() -> Iterator[None]:
    try:
        yield
    except (ValueError, OSError) as error:
        raise UsageError(error) from None


def _client(options: argparse.Namespace) -> Client:
    with _as_usage_error():
        if options.token_file and not options.token_file.read_text().strip():
            raise ValueError(f"the token file {options.token_file} is empty")
        token = options.token_file.read_text if options.token_file else os.environ.get("DANUBE_TOKEN")
        return Client(options.url, token=token, ca=options.ca or os.environ.get("DANUBE_CA"))


def _work(options: argparse.Namespace, launcher: Launcher, grace_s: float) -> None:
    # A worker that several modules import runs once.
    workers = dict({id(worker): (name, worker) for name, worker in _load_all(options).items()}.values())
    if options.concurrency is not None:
        with _as_usage_error():
            override = partial(dataclasses.replace, concurrency=options.concurrency, _declares_concurrency=True)
            workers = {name: override(worker) for name, worker in workers.items()}
    client = _client(options)
    limits = ChildLimits(options.max_tasks_per_child, options.max_memory_per_child)
    pool = Pool(options.processes, limits, launcher, workers) if options.processes else None
    log.info("connecting to %s; Ctrl-C waits up to %g s for running tasks", client._url, grace_s)
    program, code = Program(list(workers.values()), client, grace_s, pool), 1
    try:
        program.run()
        code = 0
    finally:
        exit_soon(code, program.has_grace)


def _run(options: argparse.Namespace) -> int:
    """Plays this process's role. A child and a reloaded worker have the same arguments as the process that started them."""
    descriptors, watcher = os.environ.pop(CHILD_VARIABLE, None), os.environ.pop(RELOADED_VARIABLE, None)
    if not options.processes and (options.max_tasks_per_child or options.max_memory_per_child):
        raise UsageError("--max-tasks-per-child and --max-memory-per-child need --processes")
    if os.name != "posix" and (options.processes or options.reload):
        raise UsageError("--processes and --reload are not available on Windows")
    with _as_usage_error():
        grace_s = seconds(options.grace)
    launcher = Launcher()
    sys.path.insert(0, os.getcwd())
    if descriptors:
        child = ChildProgram(descriptors, reports_memory=options.max_memory_per_child is not None)
        child.serve(_load_all(options), _client(options))
    elif options.reload and not watcher:
        log_to_stderr(options.log_level)
        return Reloader(launcher, Sources(map(_module_name, options.modules)), grace_s).run()
    else:
        if watcher:
            follow_watcher(int(watcher))
        _work(options, launcher, grace_s)
    return 0


def main() -> int:
    if is_first_process():
        # A SIGTERM would be lost while the modules are imported.
        exit_on(signal.SIGTERM)
    try:
        return _run(_parser().parse_args())
    except (UsageError, DanubeError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2 if isinstance(error, UsageError) else 1
