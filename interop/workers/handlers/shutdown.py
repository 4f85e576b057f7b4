import asyncio
import ctypes
import operator
import os
import threading
import time
from contextlib import suppress
from functools import partial

from danube_tasks import worker
from observed import DIRECTORY, QUEUE, gate, record

FOREVER_S = 600

# In a new PID namespace, /proc still has the ids of the outer one.
record("imported", outer_pid=int(os.readlink("/proc/self")) if os.getpid() == 1 else os.getpid())
if os.environ.get("HANGS_AT_IMPORT"):
    time.sleep(FOREVER_S)


def hold_the_gil():
    """The functions of a PyDLL keep the GIL, and `map` runs no bytecode at which another thread could take it."""
    library, mutex = ctypes.PyDLL(None), ctypes.create_string_buffer(128)
    library.pthread_mutex_init(mutex, None)
    lock = partial(library.pthread_mutex_lock, mutex)
    list(map(operator.call, [lock, partial(library.write, 1, b"blocking\n", 9), lock]))


@worker(QUEUE, retries=0, concurrency=4)
async def stubborn(ctx):
    record("started", ctx)
    match ctx.data:
        case "cleans up slowly":
            try:
                await asyncio.sleep(FOREVER_S)
            finally:
                await asyncio.sleep(FOREVER_S)
        case "ignores the interruption":
            while True:
                with suppress(asyncio.CancelledError):
                    await asyncio.sleep(FOREVER_S)
        case "leaves a thread":
            threading.Thread(target=time.sleep, args=[FOREVER_S], daemon=False).start()
            await asyncio.to_thread(time.sleep, FOREVER_S)
        case "blocks the event loop":
            time.sleep(FOREVER_S)
        case "blocks in native code":
            hold_the_gil()
        case "opens a pipe":
            await asyncio.to_thread((DIRECTORY / "pipe").read_text)
        case "finishes when told":
            await asyncio.to_thread(gate, "finish")
