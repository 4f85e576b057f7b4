"""Runs workers until the process gets a signal."""

import asyncio
import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from ._client import Client
from ._duration import Duration, seconds
from ._io import log
from ._sync import SyncClient
from ._worker import Worker


def run(*workers: Worker, client: Client | SyncClient | None = None, grace: Duration = 10) -> None:
    """The main function of a program that is nothing but workers. It returns after Ctrl-C or SIGTERM.

    Only the main thread receives signals. In another thread it runs until the process ends.
    """
    numbers = _signals_to_handle()

    async def main() -> None:
        async with client._inner if isinstance(client, SyncClient) else client or Client() as own:
            serving = asyncio.create_task(own.serve(*workers, grace=grace))

            def stop() -> None:
                if not serving.cancelling():
                    log.info("shutting down: running tasks have %g s to finish; press Ctrl-C again to stop now", seconds(grace))
                serving.cancel()

            with _on_signals(numbers, stop):
                await serving

    with suppress(KeyboardInterrupt, asyncio.CancelledError):
        asyncio.run(main())


def _signals_to_handle() -> list[int]:
    if threading.current_thread() is not threading.main_thread():
        return []
    handler = signal.getsignal(signal.SIGINT)
    is_the_applications = callable(handler) and handler is not signal.default_int_handler
    return [signal.SIGTERM] if is_the_applications else [signal.SIGTERM, signal.SIGINT]


@contextmanager
def _on_signals(numbers: list[int], stop: Callable[[], None]) -> Iterator[None]:
    # Not `loop.add_signal_handler`: a forked child shares its wake-up socket, so terminating the child would stop this process.
    loop, process, received = asyncio.get_running_loop(), os.getpid(), 0

    def handle(number: int, _: object) -> None:
        nonlocal received
        received += 1
        # The third signal ends a process whose event loop is blocked.
        if os.getpid() != process or received >= 3:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)
        loop.call_soon_threadsafe(stop)

    previous = {number: signal.signal(number, handle) for number in numbers}
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler or signal.SIG_DFL)
