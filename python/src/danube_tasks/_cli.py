"""The `danube-tasks` command."""

import argparse
import dataclasses
import importlib
import os
import signal
import sys
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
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
from .outbox import SCHEMA, Relay, _commands
from .outbox._psycopg import store_at

_DATABASE_VARIABLE = "DANUBE_OUTBOX_DATABASE"
# A worker's relay stops after its tasks, when little of the process's time is left.
_RELAY_GRACE_S = 1.0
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


def _ticket(text: str) -> str:
    try:
        return str(uuid.UUID(text))
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is not a ticket, which is a UUID") from None


def _add_client_options(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("--url", "--endpoint", help="the broker's address (default: $DANUBE_SERVICE_ADDR, or 127.0.0.1:6650)")
    add("--token-file", type=Path, metavar="FILE", help="a file with the token, which may be replaced (default: $DANUBE_TOKEN)")
    add("--ca", metavar="FILE", help="the certificate of the brokers' authority (default: $DANUBE_CA)")
    add("--log-level", "-l", type=str.lower, choices=["debug", "info", "warning", "error"], default="info")


def _add_outbox_commands(parser: argparse.ArgumentParser) -> None:
    commands = parser.add_subparsers(dest="action", required=True)
    commands.add_parser("schema", help="print the SQL that creates the table")
    relay = commands.add_parser("relay", help="publish committed rows until Ctrl-C or SIGTERM")
    status = commands.add_parser("status", help="show the backlog, its age and the refused rows")
    retry = commands.add_parser("retry", help="queue refused rows again")
    for command in (relay, status, retry):
        command.add_argument("--database", default="", metavar="URL", help=f"PostgreSQL's URL (default: ${_DATABASE_VARIABLE})")
    _add_client_options(relay)
    relay.add_argument("--force", action="store_true", help="take over another principal's batches, which may store them twice")
    status.add_argument("--max-age", metavar="DURATION", help="exit with 1 if a row has waited for longer")
    status.add_argument("--json", action="store_true", help="print JSON")
    retry.add_argument("tickets", nargs="*", type=_ticket, metavar="TICKET", help="only these rows")
    retry.add_argument("--topic", help="only the rows of this topic")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="danube-tasks", description="Runs Python workers for the Danube message broker.")
    parser.add_argument("--version", action="version", version=f"danube-tasks {VERSION}")
    commands = parser.add_subparsers(dest="command", required=True)
    worker = commands.add_parser("worker", help="run the workers of modules", epilog=_SHUTDOWN)
    add = worker.add_argument
    add("modules", nargs="+", metavar="MODULE", help="app.tasks or app/tasks.py; app.tasks:send selects one worker")
    _add_client_options(worker)
    add("--concurrency", "-c", type=int, metavar="N", help="override the concurrency of each worker")
    add("--processes", type=_positive, metavar="N", help="run handlers in N supervised child processes, one task in each")
    add("--max-tasks-per-child", type=_positive, metavar="N", help="replace a child process after N tasks")
    add("--max-memory-per-child", type=_size, metavar="SIZE", help="limit a child's resident memory, such as 512MiB")
    add("--reload", action="store_true", help="restart when a source file changes, for development")
    add("--grace", default="10s", metavar="DURATION", help="how long a shutdown waits for running tasks (default: 10s)")
    add("--outbox", nargs="?", const="", metavar="URL", help=f"also relay this database's outbox (no URL: ${_DATABASE_VARIABLE})")
    _add_outbox_commands(commands.add_parser("outbox", help="relay and inspect the tasks that wait in PostgreSQL"))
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


def _database(url: str) -> str:
    if url := url or os.environ.get(_DATABASE_VARIABLE, ""):
        return url
    raise UsageError(f"the outbox needs a database; give its URL, or set {_DATABASE_VARIABLE}")


def _outbox(options: argparse.Namespace) -> int:
    if options.action == "schema":
        print(SCHEMA, end="")
        return 0
    with _as_usage_error():
        store = store_at(_database(options.database))
    if options.action == "status":
        with _as_usage_error():
            max_age_s = None if options.max_age is None else seconds(options.max_age)
        return _commands.show_status(store, max_age_s, options.json)
    if options.action == "retry":
        _commands.retry(store, options.topic, options.tickets)
    else:
        log_to_stderr(options.log_level)
        _commands.run_relay(Relay(store, _client(options), force=options.force))
    return 0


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
    with _as_usage_error():
        relay = None if options.outbox is None else Relay(_database(options.outbox), client, grace=_RELAY_GRACE_S)
    log.info("connecting to %s; Ctrl-C waits up to %g s for running tasks", client._url, grace_s)
    program, code = Program(list(workers.values()), client, grace_s, pool), 1
    try:
        with relay or nullcontext():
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
        options = _parser().parse_args()
        return _outbox(options) if options.command == "outbox" else _run(options)
    except (UsageError, DanubeError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2 if isinstance(error, UsageError) else 1
