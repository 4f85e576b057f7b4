"""What a case provides, and the measurement of one event."""

import asyncio
import signal
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from brokers import Broker

from . import usage
from .cluster import Cluster, Event, announce, wait_until_moved
from .rpc import TIMEOUT_S, Connection

ENDINGS = {Event.STOP: "the process has ended", Event.UNLOAD: "the command has ended", Event.RESTART: "all brokers are ready"}


class Case(ABC):
    #: The title of its table, with a placeholder for the size.
    title: str
    #: What `serve` waits for.
    goal: str

    def __init__(self, cluster: Cluster, size: int) -> None:
        self.cluster = cluster
        self.size = size
        #: The connection to a broker that the next event leaves in service.
        self.connection: Connection = cluster.connections[cluster.brokers[0]]

    @abstractmethod
    async def fill(self) -> None:
        """Creates the queues and their tasks."""

    @abstractmethod
    async def placement(self) -> dict[Broker, list[str]]:
        """Returns the queues of each broker that has any."""

    @abstractmethod
    async def serve(self, queues: list[str], last_moved: str) -> None:
        """Returns once a client could use the queues."""

    @abstractmethod
    async def verify(self, queues: list[str]) -> None:
        """Fails if these queues have lost anything."""

    @asynccontextmanager
    async def working(self, event: Event) -> AsyncIterator[None]:
        """Runs the clients that are active during an event."""
        yield


async def measure_idle(case: Case, watch_s: float) -> None:
    cluster = case.cluster
    announce("idle")
    await cluster.wait_until_quiet()
    cpu_before = usage.cpu_s(cluster.brokers)
    await asyncio.sleep(watch_s)
    cluster.record("idle: CPU of all brokers", 100 * (usage.cpu_s(cluster.brokers) - cpu_before) / watch_s, " % of a core")
    await record_memory(case, "idle")


async def record_memory(case: Case, phase: str) -> None:
    owners = await case.placement()
    whose = "the owner" if len(owners) == 1 else "the largest broker"
    case.cluster.record(f"{phase}: memory of {whose}", max(map(usage.resident_mib, owners)), " MiB")
    case.cluster.record(f"{phase}: peak memory of {whose}", max(map(usage.peak_mib, owners)), " MiB")


async def measure_event(case: Case, event: Event, watch_s: float) -> Broker:
    """Lets the event happen to the broker with the most queues, and returns that broker."""
    cluster = case.cluster
    placement = await case.placement()
    victim = max(placement, key=lambda broker: len(placement[broker]))
    is_restart = event is Event.RESTART
    serving = [broker for broker in cluster.brokers if is_restart or broker is not victim]
    queues = [queue for owner, owned in placement.items() if is_restart or owner is victim for queue in owned]
    case.connection = cluster.connections[serving[0]]
    leader = cluster.describe([await cluster.leader()])
    announce(f"next is {event}: {cluster.describe([victim])} owns {len(placement[victim]):,} of the queues, and {leader} leads")
    await cluster.wait_until_quiet()

    async with asyncio.timeout(TIMEOUT_S), case.working(event), asyncio.TaskGroup() as group:
        if is_restart:
            announce("stopping all brokers")
            await asyncio.gather(*(cluster.stop(broker, signal.SIGINT) for broker in serving))
        written_before = 0 if is_restart else usage.written_mb(serving)
        cpu_before = 0 if is_restart else usage.cpu_s(serving)
        announce(event)
        began = time.monotonic()
        ended = group.create_task(cluster.cause(event, victim))
        last_moved = queues[-1] if is_restart else await wait_until_moved(case.connection, queues, victim)
        await case.serve(queues, last_moved)
        cluster.record(f"{event}: until {case.goal}", time.monotonic() - began, " s")
    if event in ENDINGS:
        cluster.record(f"{event}: until {ENDINGS[event]}", ended.result() - began, " s")

    who = "all brokers" if is_restart else "the others"
    cluster.record(f"{event}: CPU time of {who}", usage.cpu_s(serving) - cpu_before, " s")
    cluster.record(f"{event}: written by {who}", usage.written_mb(serving) - written_before, " MB")
    await asyncio.sleep(watch_s)
    cluster.record(f"{event}: written by {who}, {watch_s:g} s later", usage.written_mb(serving) - written_before, " MB")
    await record_memory(case, event)
    announce("verifying")
    await case.verify(queues)
    announce("nothing was lost")
    return victim
