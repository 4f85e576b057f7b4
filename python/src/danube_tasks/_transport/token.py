"""Gets the token for a call. A token function runs on the application's event loop, where its thread-local state is."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress

from .io import is_blocking

# How long the application's event loop may be blocked before the function is tried on the I/O thread, in seconds.
BLOCKED_S = 0.25


class TokenSource:
    def __init__(self, token: str | Callable[[], str] | None) -> None:
        self._token = token
        self._loop: asyncio.AbstractEventLoop | None = None

    def __bool__(self) -> bool:
        return bool(self._token)

    def use_current_loop(self) -> None:
        """Has the function run on the caller's event loop, if there is one."""
        if callable(self._token) and not is_blocking():
            with suppress(RuntimeError):
                self._loop = asyncio.get_running_loop()

    async def get(self) -> str | None:
        if not callable(function := self._token):
            return function
        if (loop := self._loop) and loop.is_running():
            called = Future[str]()
            pending = asyncio.wrap_future(called)
            # The loop may have been closed meanwhile.
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(_call, function, called)
            try:
                while loop.is_running():
                    if (await asyncio.wait([pending], timeout=BLOCKED_S))[0]:
                        return pending.result()
                    # A handler that blocks the loop must not keep its worker from reconnecting.
                    with suppress(Exception):
                        if not called.running() and (token := function()):
                            return token
            finally:
                pending.cancel()
        return function()


def _call(function: Callable[[], str], called: Future[str]) -> None:
    if called.set_running_or_notify_cancel():
        try:
            called.set_result(function())
        except Exception as error:
            called.set_exception(error)
