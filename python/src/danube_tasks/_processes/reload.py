"""`--reload`: runs the worker as a subprocess, and restarts it when a source file changes."""

import importlib.util
import os
import signal
import subprocess
import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from .._transport.io import log
from .launch import KILLED_S, Launcher, describe_exit, kill_group

# The environment variable that tells a process that it is the reloaded worker, and holds the file watcher's process id.
RELOADED_VARIABLE = "DANUBE_TASKS_RELOADED"
_POLL_S = 0.1
# Large trees are scanned less often, so that scanning takes at most this share of the time.
_SCAN_SHARE = 0.05
# How long after its grace period a worker is killed, in seconds. Only a handler that holds the GIL makes that necessary.
_OVERRUN_S = 10.0
_SKIPPED = {"__pycache__", "node_modules", "site-packages"}


def follow_watcher(watcher: int) -> None:
    """Shuts this process down when the watching process has died."""

    def follow() -> None:
        while os.getppid() == watcher:
            time.sleep(5 * _POLL_S)
        os.kill(os.getpid(), signal.SIGTERM)

    threading.Thread(target=follow, name="danube-reload", daemon=True).start()


class Sources:
    """The Python files in the working directory and in the packages of `modules`, without hidden and installed ones."""

    def __init__(self, modules: Iterable[str]) -> None:
        self._roots = {os.getcwd()}
        for module in modules:
            with suppress(ImportError, ValueError):
                if spec := importlib.util.find_spec(module.partition(".")[0]):
                    self._roots.update(spec.submodule_search_locations or [os.path.dirname(spec.origin or "")])
        self._next_scan = 0.0
        self._versions = self._scan()

    def changed(self) -> set[str]:
        """Returns the files that were edited, added or removed since the last call."""
        if time.monotonic() < self._next_scan:
            return set()
        before, self._versions = self._versions, self._scan()
        return {file for file, _ in before.items() ^ self._versions.items()}

    def _scan(self) -> dict[str, tuple[int, int]]:
        began, versions = time.monotonic(), {}
        for root in self._roots:
            for directory, below, names in os.walk(root):
                is_environment = directory != root and ("pyvenv.cfg" in names or "conda-meta" in below)
                below[:] = [] if is_environment else [name for name in below if name[0] != "." and name not in _SKIPPED]
                for file in (os.path.join(directory, name) for name in names if name.endswith(".py") and name[0] != "."):
                    with suppress(OSError):
                        status = os.stat(file)
                        versions[file] = status.st_mtime_ns, status.st_size
        self._next_scan = began + (time.monotonic() - began) / _SCAN_SHARE
        return versions


class Reloader:
    def __init__(self, launcher: Launcher, sources: Sources, grace_s: float) -> None:
        self._launcher, self._sources, self._grace_s = launcher, sources, grace_s
        self._stopping_worker: subprocess.Popen[bytes] | None = None
        self._is_stopping = False

    def run(self) -> int:
        """Runs and restarts the worker until Ctrl-C or SIGTERM, and returns the exit code."""
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, self._signalled)
        while not self._is_stopping:
            worker = self._launcher.start({RELOADED_VARIABLE: str(os.getpid())})
            changed = self._watch(worker)
            code = self._stop(worker)
            if self._is_stopping:
                return code
            for file in changed | self._sources.changed():
                # The cached bytecode is deleted, because Python misses an edit that keeps the file's size and its time in whole
                # seconds.
                with suppress(OSError):
                    Path(importlib.util.cache_from_source(file)).unlink()
        return 0

    def _watch(self, worker: subprocess.Popen[bytes]) -> set[str]:
        changed: set[str] = set()
        while not changed and not self._is_stopping:
            if worker.returncode is None and (code := worker.poll()) is not None:
                log.error("the worker %s; it starts again when a source file changes", describe_exit(code))
            time.sleep(_POLL_S)
            changed = self._sources.changed()
        if changed:
            log.info("restarting, because %s has changed", min(changed))
        return changed

    def _stop(self, worker: subprocess.Popen[bytes]) -> int:
        if worker.poll() is not None:
            return 0
        self._stopping_worker = worker
        worker.terminate()
        try:
            # Death by a signal counts as a clean exit, because a worker that is still importing its modules has no signal handler
            # yet.
            return max(0, worker.wait(self._grace_s + _OVERRUN_S))
        except subprocess.TimeoutExpired:
            log.warning("killing the worker, which has not exited in time; to allow more time, raise --grace")
            kill_group(worker.pid)
            with suppress(subprocess.TimeoutExpired):
                worker.wait(KILLED_S)
            return 1
        finally:
            self._stopping_worker = None

    def _signalled(self, number: int, _: object) -> None:
        # On the first signal, `_stop` shuts the worker down gracefully. Further signals are forwarded, to cut its grace period
        # short.
        if self._is_stopping and self._stopping_worker:
            self._stopping_worker.send_signal(number)
        self._is_stopping = True
