"""The three brokers of a case, the events that happen to them, and the record of the figures."""

import asyncio
import json
import signal
import time
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from enum import StrEnum
from typing import Any

from brokers import DANUBE as PROGRAM
from brokers import Broker
from danube_tasks._errors import Away
from results import rounded
from samples import DANUBE, record

from . import usage
from .rpc import POLL_S, TIMEOUT_S, Connection, retry

#: Brokers that write less than this in QUIET_S have finished their uploads and compactions.
QUIET_MB = 2
QUIET_S = 3
QUIET_WAIT_S = 60
LOCATED_LEN_MIN = 16
LOCATED_LEN_MAX = 4_096


class Event(StrEnum):
    #: SIGKILL for one broker.
    KILL = "kill"
    #: SIGTERM for one broker.
    STOP = "stop"
    #: `brokers unload --all-at-once`.
    UNLOAD = "unload"
    #: All brokers start after a SIGINT. If only one did, its queues might fail over.
    RESTART = "restart"


def announce(text: str) -> None:
    """Prints a phase, with the time as the brokers' logs have it."""
    print(datetime.now(UTC).time().isoformat("milliseconds"), text, flush=True)


async def wait_until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        while not condition():
            await asyncio.sleep(POLL_S)


class Cluster:
    def __init__(self, brokers: list[Broker], title: str) -> None:
        self.brokers = brokers
        self.title = title
        self.running = set(brokers)
        self.connections = {broker: Connection(broker.url) for broker in brokers}
        self.ids = {row["broker_addr"]: str(row["broker_id"]) for row in brokers[0].ctl_json("brokers", "list")}

    def close(self) -> None:
        for connection in self.connections.values():
            connection.channel.close()

    def record(self, row: str, value: float, unit: str = "") -> None:
        announce(f"  = {row}: {rounded(value)}{unit}")
        record(self.title, row, DANUBE, value, unit, None)

    def describe(self, brokers: Sequence[Broker]) -> str:
        return ", ".join(f"broker{self.brokers.index(broker)} (pid {usage.pid(broker)})" for broker in brokers)

    def status(self) -> Any:
        return json.loads(self.brokers[0].ctl_until_done("cluster", "status", "--output", "json"))

    async def leader(self) -> Broker:
        async def attempt() -> Broker:
            leader_id = str(self.status()["consensus"]["leader_id"])
            for broker in self.brokers:
                if self.ids[broker.url] == leader_id:
                    return broker
            raise Away("the cluster has no leader")

        return await retry(attempt)

    async def watch(self) -> None:
        """Fails when a broker ends by itself, which the retries of the clients would hide."""
        while True:
            for broker in self.running:
                assert broker.process
                code = broker.process.poll()
                assert code is None, f"{self.describe([broker])} has ended with {code}:\n{broker.output()[-4000:]}"
            await asyncio.sleep(1)

    def at(self, url: str) -> Broker:
        return next(broker for broker in self.brokers if broker.url == url)

    async def owner(self, connection: Connection, topic: str) -> Broker:
        async def attempt() -> Broker:
            (url,) = await connection.locate([topic])
            if not url:
                raise Away(f"{topic} has no owner")
            return self.at(url)

        return await retry(attempt)

    async def wait_until_quiet(self) -> None:
        for _ in range(QUIET_WAIT_S // QUIET_S):
            before = usage.written_mb(self.brokers)
            await asyncio.sleep(QUIET_S)
            if usage.written_mb(self.brokers) < before + QUIET_MB:
                return
        announce("the idle brokers keep writing, which counts towards the next figures")

    async def cause(self, event: Event, victim: Broker) -> float:
        """Returns the time at which the process or the command has ended, or at which all brokers are ready."""
        match event:
            case Event.KILL:
                await self.stop(victim, signal.SIGKILL)
            case Event.STOP:
                await self.stop(victim, signal.SIGTERM)
            case Event.UNLOAD:
                await self.unload(victim)
            case Event.RESTART:
                await self.start(self.brokers)
        return time.monotonic()

    async def stop(self, broker: Broker, how: signal.Signals) -> None:
        self.running.remove(broker)
        process = broker.process
        assert process
        process.send_signal(how)
        await wait_until(lambda: process.poll() is not None)
        if how != signal.SIGKILL:
            broker.finish()

    async def unload(self, victim: Broker) -> None:
        arguments = ["ctl", "brokers", "unload", "--all-at-once", "--broker-id", self.ids[victim.url]]
        command = await asyncio.create_subprocess_exec(
            PROGRAM, *arguments, env=victim.client_environment(), stdout=asyncio.subprocess.DEVNULL
        )
        assert await command.wait() == 0, f"`brokers unload` has exited with {command.returncode}"

    async def start(self, brokers: Sequence[Broker]) -> None:
        for broker in brokers:
            self.running.add(broker.launch())
        announce(f"starting {self.describe(brokers)}")
        await wait_until(lambda: all("danube ready" in broker.output() for broker in brokers))

    async def recover(self, event: Event, victim: Broker) -> None:
        """Brings the victim back for the next event. Its former queues stay where they are."""
        if event is Event.UNLOAD:
            victim.ctl("brokers", "activate", "--broker-id", self.ids[victim.url])
        elif event is not Event.RESTART:
            await self.start([victim])

        async def require_health() -> None:
            status = self.status()
            if status["health"] != "healthy":
                raise Away(f"the cluster is not healthy: {status['findings']}")

        await retry(require_health)


async def wait_until_moved(connection: Connection, topics: Sequence[str], former_owner: Broker) -> str:
    """Waits until all topics have other owners, and returns the one that it has waited for last.

    It polls only a few topics until they have moved, to leave the processors to the brokers.
    """
    pending = list(topics)
    last = pending[0]
    count = LOCATED_LEN_MIN
    while pending:
        polled = pending[-count:]
        owners = await connection.locate(polled)
        unmoved = [topic for topic, owner in zip(polled, owners, strict=True) if owner in ("", former_owner.url)]
        pending[-count:] = unmoved
        if unmoved:
            last = unmoved[0]
            count = LOCATED_LEN_MIN
            await asyncio.sleep(POLL_S)
        else:
            count = min(4 * count, LOCATED_LEN_MAX)
    return last
