"""Ends the check's process if a handler blocks the event loop, in which case no asyncio timeout can fire."""

import asyncio
import os
import threading
import time

_TICK_S = 0.25
# The watchdog waits this much longer than `--timeout`, so that a replay's own timeout, which names the task, fires first.
_MARGIN_S = 2.0


def fail_if_blocked(timeout_s: float) -> None:
    """Watches the running event loop until it is closed."""
    loop = asyncio.get_running_loop()
    has_turned = threading.Event()

    def beat() -> None:
        has_turned.set()
        loop.call_later(_TICK_S, beat)

    def watch() -> None:
        # Time is counted in ticks instead of by the clock, so that a pause of the whole process costs only one tick.
        blocked_s = 0.0
        while blocked_s < timeout_s + _MARGIN_S:
            has_turned.clear()
            time.sleep(_TICK_S)
            if loop.is_closed():
                return
            blocked_s = 0.0 if has_turned.is_set() else blocked_s + _TICK_S
        try:
            os.write(1, b"failed: a handler has blocked the event loop for longer than --timeout\n")
        finally:
            os._exit(1)

    beat()
    threading.Thread(target=watch, name="danube-check-watchdog", daemon=True).start()
