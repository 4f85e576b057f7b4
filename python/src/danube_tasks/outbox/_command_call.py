"""Runs the database call of an outbox command. It allows for a slow query, but gives up if the server stops responding."""

import asyncio
from collections.abc import Callable
from contextlib import closing
from typing import TypeVar

from .._cluster import cancel
from .._errors import DanubeError
from .._transport.io import block, in_thread, on_io
from ._store import Store

T = TypeVar("T")

# The interval between probes on a second connection, and the time limit of each, in seconds.
_PROBE_INTERVAL_S = 30.0
_PROBE_S = 30.0
# The timeout of the whole database call. Its connection can be lost even while the server answers probes on another.
_CALL_S = 6 * 3600.0


def call_store(new_store: Callable[[], Store], function: Callable[[Store], T]) -> T:
    """Calls `function` with a new store, and raises `DanubeError` for any failure."""
    store = new_store()
    try:
        return block(on_io(_call_with_probes(store, function, new_store())))
    except Exception as error:
        raise DanubeError(f"cannot use the outbox: {' '.join(str(error).split())}") from None


async def _call_with_probes(store: Store, function: Callable[[Store], T], probed: Store) -> T:
    call = asyncio.create_task(_call(store, function, _CALL_S))
    probing = asyncio.create_task(_keep_probing(probed))
    try:
        await asyncio.wait([call, probing], return_when=asyncio.FIRST_COMPLETED)
        if not call.done():
            probing.result()
        return call.result()
    finally:
        await cancel(call, probing)


async def _keep_probing(store: Store) -> None:
    while True:
        await asyncio.sleep(_PROBE_INTERVAL_S)
        await _call(store, _probe, _PROBE_S)


def _probe(store: Store) -> None:
    try:
        store.waiting_topics("", 1)
    except Exception as error:
        # Any error but a timeout, such as too many connections, shows that the server responds. The text is matched, because the
        # drivers share no class for libpq's timeout.
        if "timeout expired" in str(error):
            raise


async def _call(store: Store, function: Callable[[Store], T], limit_s: float) -> T:
    """Calls the store and closes it, on another thread, because a driver's wait cannot always be interrupted."""

    def run() -> T:
        with closing(store):
            return function(store)

    try:
        return await asyncio.wait_for(in_thread(run), limit_s)
    except TimeoutError:
        raise DanubeError(f"the database has not answered for {limit_s:g} s") from None
    finally:
        store.interrupt()
