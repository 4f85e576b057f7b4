"""Starts this program again as a child or as a reloaded worker, and keeps such processes from outliving their parent."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from typing import Any

from .._transport.fork import private_files
from .._transport.io import log

# How long a killed process has to disappear, in seconds. A system call that hangs, as on a lost mount, keeps it.
KILLED_S = 10.0
_KILLED_REAPER_S = 1.0

# The script of the reaper process. When its input ends, it kills the process groups that the last line lists.
_REAPER = """# danube-tasks reaper
import os, signal, sys
for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
    signal.signal(number, signal.SIG_IGN)
line = ""
for line in sys.stdin:
    pass
for group in line.split():
    try:
        os.killpg(int(group), signal.SIGKILL)
    except OSError:
        pass
"""


class Launcher:
    """Starts copies of this program.

    Create it before importing the application, which may change the directory and environment.
    """

    def __init__(self) -> None:
        self._command = [sys.executable, *sys.orig_argv[1:]]
        self._directory, self._environment = os.getcwd(), dict(os.environ)

    def start(self, variables: dict[str, str], **options: Any) -> subprocess.Popen[bytes]:
        """Starts the process in a session of its own, which a terminal's Ctrl-C does not reach."""
        environment = {**self._environment, **variables}
        return subprocess.Popen(self._command, cwd=self._directory, env=environment, start_new_session=True, **options)


class Reaper:
    """A small process that kills process groups when this one dies. A child cannot do that while a handler holds the GIL."""

    def __init__(self) -> None:
        self._groups: set[int] = set()
        self._process: subprocess.Popen[bytes] | None = None

    def add(self, group: int) -> None:
        if self._process is None or self._process.poll() is not None:
            self._restart()
        self._groups.add(group)
        self._send()

    def remove(self, group: int) -> None:
        self._groups.discard(group)
        self._send()

    def close(self) -> None:
        """Kills the reaper process itself, which leaves the process groups that it watches running."""
        if process := self._process:
            self._process = None
            private_files.discard(process.stdin)
            process.kill()
            with suppress(subprocess.TimeoutExpired):
                process.communicate(timeout=_KILLED_REAPER_S)

    def _restart(self) -> None:
        self.close()
        command = [sys.executable, "-I", "-S", "-c", _REAPER]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, bufsize=0, start_new_session=True)
        assert self._process.stdin
        os.set_blocking(self._process.stdin.fileno(), False)
        private_files.add(self._process.stdin)

    def _send(self) -> None:
        line = " ".join(map(str, self._groups)).encode() + b"\n"
        with suppress(OSError):
            if self._process and self._process.stdin and self._process.stdin.write(line) != len(line):
                log.warning("replacing the reaper process %d, which does not read its input", self._process.pid)
                self._restart()
                self._process.stdin.write(line)


def kill_group(leader: int) -> None:
    # macOS reports a group of zombies as a missing permission.
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(leader, signal.SIGKILL)


def describe_exit(code: int) -> str:
    """Describes a process's `returncode` as the end of a sentence, such as `was killed by SIGTERM`."""
    if code >= 0:
        return f"ended with exit code {code}"
    name = next((known.name for known in signal.Signals if known == -code), f"signal {-code}")
    return f"was killed by {name}" + (", possibly for lack of memory" if -code == signal.SIGKILL else "")
