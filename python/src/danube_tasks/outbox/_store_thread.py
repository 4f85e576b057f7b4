"""Runs a store's blocking calls on a thread of its own, for the I/O thread."""

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from typing import ParamSpec, TypeVar

from .._errors import DanubeError
from .._transport.io import Promise
from ._store import Store

P = ParamSpec("P")
T = TypeVar("T")

# How long a call may hang before its connection is cut, in seconds.
HANG_S = 30.0


class StoreThread:
    def __init__(self, store: Store) -> None:
        self.store = store
        self._calls: SimpleQueue[tuple[Callable[[], object], Promise] | None] = SimpleQueue()
        self._turn = asyncio.Lock()
        threading.Thread(target=self._serve, name="danube-outbox", daemon=True).start()

    async def call(self, method: Callable[P, T], *arguments: P.args, **named: P.kwargs) -> T:
        async with self._turn:
            promise = Promise()
            self._calls.put((partial(method, *arguments, **named), promise))
            hang_s, has_hung = HANG_S, False
            timer: asyncio.TimerHandle

            def interrupt() -> None:
                nonlocal has_hung, timer
                has_hung = True
                self.store.interrupt()
                # The timer repeats, because a call that is still connecting has no connection to cut, and may hang afterwards.
                timer = asyncio.get_running_loop().call_later(hang_s, interrupt)

            timer = asyncio.get_running_loop().call_later(hang_s, interrupt)
            try:
                result: T = await promise.wait()
            except Exception as error:
                if has_hung:
                    # After the relay has cut the connection, the driver's own error would wrongly blame the server for closing
                    # it.
                    raise DanubeError(f"the database has not answered for {hang_s:g} s, or the table is locked") from error
                raise
            finally:
                timer.cancel()
            return result

    def close(self) -> None:
        """Ends the thread, and does not wait for it."""
        self._calls.put(None)

    def _serve(self) -> None:
        while call := self._calls.get():
            function, promise = call
            try:
                if not promise.done():
                    promise.set_result(function())
            except Exception as error:
                promise.set_exception(error)
            # An idle relay must not keep its last rows in memory.
            del call, function, promise
        with suppress(Exception):
            self.store.close()
