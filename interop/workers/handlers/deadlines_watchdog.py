"""Runs the package's watchdog script with long timeouts. It is a process of its own, in which `deadlines.py` sets nothing."""

import importlib.util
import os
import sys

LONG_TICKS = 2_400

spec = importlib.util.spec_from_file_location("watchdog_main", os.environ["WATCHDOG_SCRIPT"])
watchdog = importlib.util.module_from_spec(spec)
spec.loader.exec_module(watchdog)
watchdog._SILENT_TICKS = watchdog._OVERTIME_TICKS = LONG_TICKS
watchdog._main(*sys.argv[1:])
