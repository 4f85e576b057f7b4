"""Gives a long time to the packages' fixed deadlines that a scenario does not examine.

A program's variable `LONG_DEADLINES` lists groups of them. `handlers/deadlines.py` sets the Python package's constants.
A module of JavaScript cannot set another's, so the installed copy of the TypeScript package reads the variable itself.
"""

import re
from pathlib import Path

LONG_S = 600

#: How long a worker waits for the broker's responses, and its client's default timeout.
BROKER = "broker"
#: How long an exiting process has to send telemetry, and to say why it is cut off.
REPORTS = "reports"
#: How long an event loop may be blocked during a check, or during a TypeScript worker's shutdown.
BLOCKED_LOOP = "blocked_loop"
#: How long a watchdog waits before it kills a process that does not respond.
NATIVE_CODE = "native_code"
#: How long a process or a child has to exit. Many handlers never end, so this group is not in `USUAL`.
EXIT = "exit"
#: The longest grace period that does not apply to the replacement of a child. It is not in `USUAL`.
DEFAULT_GRACE = "default_grace"

USUAL = frozenset({BROKER, REPORTS, BLOCKED_LOOP, NATIVE_CODE})

_LONG_MS = str(1000 * LONG_S)
_TYPESCRIPT = {
    BROKER: {"workers/puller.STOP_MS": _LONG_MS, "workers/puller.CLOSE_MS": _LONG_MS, "client.timeout": str(LONG_S)},
    REPORTS: {"workers/call.FLUSH_MS": _LONG_MS, "processes/watchdog-thread.OVERTIME_MS": _LONG_MS},
    BLOCKED_LOOP: {"processes/watchdog-thread.RECOVERY_MS": _LONG_MS, "check/watchdog-thread.MARGIN_MS": _LONG_MS},
    NATIVE_CODE: {"processes/watchdog-thread.STEP_MS": _LONG_MS},
    EXIT: {"processes/child-process.EXIT_MS": _LONG_MS, "processes/exit-hooks.OVERTIME_TICKS": str(5 * LONG_S)},
    DEFAULT_GRACE: {"processes/command.DEFAULT_GRACE": f'"{LONG_S}s"'},
}


def prepare_typescript(dist: Path) -> None:
    """Edits a copy of the built package. Without the variable, each constant keeps its value."""
    for group, constants in _TYPESCRIPT.items():
        is_long = f'process.env.LONG_DEADLINES?.split(" ").includes("{group}")'
        for path, value in constants.items():
            module, _, name = path.rpartition(".")
            file = dist / f"{module}.js"
            source, count = re.subn(rf'\b{name} = (?=[\d"])', f"{name} = {is_long} ? {value} : ", file.read_text())
            assert count == 1, f"the package has {count} definitions of {path}"
            file.write_text(source)
