"""Notices when the machine or the broker stalls for so long that a worker may miss a short deadline."""

import asyncio
import time

from danube_tasks import Client

SHORT_LEASE_S = 4
# A worker renews after a third of its lease, so it survives a stall of the other two thirds.
HARMLESS_S = SHORT_LEASE_S / 2
PROBE_INTERVAL_S = 0.25


class Stalls:
    """Times are those of `time.monotonic`."""

    def __init__(self) -> None:
        self._probed = time.monotonic()
        self._last_ended = float("-inf")

    def has_occurred_since(self, start: float) -> bool:
        return self._last_ended >= start or time.monotonic() - self._probed > HARMLESS_S

    async def watch(self, client: Client) -> None:
        """Probes with submits, because they wait for the broker's disk as a renewal does."""
        while True:
            await client.submit("/default/probe", None)
            now = time.monotonic()
            if now - self._probed > HARMLESS_S:
                self._last_ended = now
            self._probed = now
            await asyncio.sleep(PROBE_INTERVAL_S)
