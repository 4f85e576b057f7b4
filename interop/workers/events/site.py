"""The brokers of a wave, their faults, and an operator's commands."""

import asyncio
import json
import random
import shutil
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from brokers import Broker
from lab import PATIENCE_S

RETRY_PAUSE_S = 0.2


class Site:
    """A standalone broker, or a cluster of three. At most one broker is down at a time."""

    def __init__(self, stack: ExitStack, directory: Path, is_cluster: bool, counts: Counter[str]) -> None:
        self.is_cluster = is_cluster
        self.brokers: list[Broker] = stack.enter_context(Broker.cluster()) if is_cluster else [stack.enter_context(Broker())]
        self.down: Broker | None = None
        #: Each is called with `outage` before a fault, and with `recovered` after it.
        self.observers: list[Callable[[str], None]] = []
        self._directory = directory
        self._counts = counts
        self._striking = asyncio.Lock()
        stack.callback(self._copy_logs)

    def reachable(self) -> list[Broker]:
        """Returns the running brokers, or else the only one."""
        return [broker for broker in self.brokers if broker is not self.down] or self.brokers

    async def ctl(self, *arguments: object) -> str:
        """Repeats a command while it fails, as it may during an outage."""
        deadline = time.monotonic() + PATIENCE_S
        while True:
            try:
                return await asyncio.to_thread(self.reachable()[0].ctl, *arguments)
            except AssertionError as error:
                if time.monotonic() > deadline or "Usage:" in str(error):
                    error.add_note(f"from ctl {arguments}")
                    raise
            await asyncio.sleep(RETRY_PAUSE_S)

    async def ctl_json(self, *arguments: object) -> Any:
        return json.loads(await self.ctl(*arguments, "--output=json"))

    async def strike(self, partition: str, dice: random.Random) -> None:
        """Kills the partition's broker. It is restarted at once, or after the partition has failed over."""
        awaits_failover = self.is_cluster and dice.random() < 0.6
        async with self._striking:
            broker = await self._owner(partition)
            self._notify("outage")
            self.down = broker
            broker.kill()
            async with asyncio.timeout(PATIENCE_S):
                while awaits_failover and await self._owner(partition) is broker:
                    await asyncio.sleep(RETRY_PAUSE_S)
            await asyncio.to_thread(broker.start)
            self.down = None
            self._notify("recovered")
            self._counts["failovers" if awaits_failover else "brokers killed and restarted at once"] += 1

    async def _owner(self, partition: str) -> Broker:
        if not self.is_cluster:
            return self.brokers[0]
        by_url = {broker.url: broker for broker in self.brokers}
        by_id = {row["broker_id"]: by_url[row["broker_addr"]] for row in await self.ctl_json("brokers", "list")}
        async with asyncio.timeout(PATIENCE_S):
            # It has no owner during a failover.
            while (owner := (await self.ctl_json("topics", "describe", partition)).get("broker_id")) not in by_id:
                await asyncio.sleep(RETRY_PAUSE_S)
        return by_id[owner]

    def _notify(self, what: str) -> None:
        for observer in self.observers:
            observer(what)

    def _copy_logs(self) -> None:
        for number, broker in enumerate(self.brokers):
            shutil.copy(broker.log, self._directory / f"broker-{number}.log")
