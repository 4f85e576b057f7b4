import atexit
import logging
import os
import signal
import sys
import threading
import time

from danube_tasks import worker
from observed import DIRECTORY, QUEUE, gate, record

if (DIRECTORY / "hang").exists():
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    record("hanging")
    gate("never")
if "HOOK_EXIT_CODE" in os.environ:
    atexit.register(sys.exit, int(os.environ["HOOK_EXIT_CODE"]))
# With this, the command's own formatter is not used.
logging.basicConfig()


def kill_unless_spared(group, number, kill=os.killpg):
    if not (DIRECTORY / f"unkillable-{group}").exists():
        kill(group, number)


os.killpg = kill_unless_spared


def flush(duration_s):
    time.sleep(duration_s)
    record("flushed")


def fail(text):
    raise ValueError(text)


@worker(QUEUE, retries=0)
def act(ctx):
    if "flush_s" in ctx.data:
        atexit.register(flush, ctx.data["flush_s"])
    if "error" in ctx.data:
        thread = threading.Thread(target=fail, args=[ctx.data["error"]])
        thread.start()
        thread.join()
        fail(ctx.data["error"])
    return os.getpid()
