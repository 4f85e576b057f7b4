"""Lengthens the Python package's deadlines in the groups that `LONG_DEADLINES` lists. `../long_deadlines.py` describes them."""

import importlib
import os
from pathlib import Path

LONG_S = 600
LONG_TICKS = 4 * LONG_S

CONSTANTS = {
    "broker": {
        "_consumer.GOODBYE_S": LONG_S,
        "_consumer.PLACEHOLDER_S": LONG_S,
        "_transport.grpc.SILENT_PINGS_MAX": LONG_S,
        "_transport.session_stream.DRAIN_S": LONG_S,
        "_transport.session_stream.BEFORE_END_S": LONG_S,
        "_workers.dispatcher.CONFIRM_S": LONG_S,
        "_workers.slots.WITHDRAW_S": LONG_S,
    },
    "reports": {"_workers.call.FLUSH_S": LONG_S, "_processes.exit._REPORT_STEPS": LONG_TICKS},
    "blocked_loop": {"_check.watchdog._MARGIN_S": LONG_S},
    "native_code": {},
    "exit": {
        "_processes.exit.EXIT_S": LONG_S,
        "_processes.exit._STEPS": LONG_TICKS,
        "_processes.child_process.RETIRE_S": LONG_S,
        "_processes.pool.RETIRE_S": LONG_S,
    },
    "default_grace": {"_processes.child_process.DEFAULT_GRACE_S": LONG_S},
}


def lengthen() -> None:
    groups = os.environ.get("LONG_DEADLINES", "").split()
    for group in groups:
        for path, value in CONSTANTS[group].items():
            module_name, _, name = path.rpartition(".")
            module = importlib.import_module(f"danube_tasks.{module_name}")
            assert hasattr(module, name), f"the package has no constant {path}"
            setattr(module, name, value)
    if "broker" in groups:
        importlib.import_module("danube_tasks").Client.__init__.__kwdefaults__["timeout"] = LONG_S
    if "native_code" in groups:
        script = importlib.import_module("danube_tasks._processes.watchdog_main")
        os.environ.setdefault("WATCHDOG_SCRIPT", script.__file__)
        script.__file__ = str(Path(__file__).with_name("deadlines_watchdog.py"))
