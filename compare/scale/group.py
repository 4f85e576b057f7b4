"""The cases with their sizes, and a run of one case on a new cluster."""

import asyncio
import shutil
import time
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from brokers import Broker
from servers import CLUSTER_LEN, danube_brokers
from settings import Settings

from .backlog import Backlog
from .case import Case, measure_event, measure_idle
from .cluster import Cluster, Event, announce
from .queues import Queues
from .waiting import Delayed, Waiting

#: How long idle brokers are watched, and the writes after an event.
WATCH_S = 10


@dataclass(frozen=True)
class Plan:
    case: type[Case]
    size: int
    quick_size: int
    #: Each series of events gets a new cluster, because an event leaves the queues and their files in other places.
    series: Sequence[Sequence[Event]]


PLANS = {
    "backlog": Plan(Backlog, 1_000, 2, [[Event.KILL], [Event.STOP], [Event.UNLOAD]]),
    "queues": Plan(Queues, 100_000, 30, [[Event.KILL], [Event.STOP], [Event.RESTART, Event.UNLOAD]]),
    "waiting": Plan(Waiting, 1_000_000, 100, [[Event.RESTART, Event.KILL]]),
    "delayed": Plan(Delayed, 1_000_000, 100, [[Event.RESTART, Event.KILL]]),
}


@dataclass(frozen=True)
class Trial:
    case: type[Case]
    size: int
    events: Sequence[Event]
    watch_s: float

    def run(self, log_dir: Path | None = None) -> None:
        with danube_brokers(CLUSTER_LEN) as brokers:
            try:
                asyncio.run(self.measure(brokers))
            finally:
                if log_dir:
                    log_dir.mkdir(parents=True, exist_ok=True)
                    for index, broker in enumerate(brokers):
                        shutil.copy(broker.log, log_dir / f"{'-'.join(self.events)}-broker{index}.log")

    async def measure(self, brokers: list[Broker]) -> None:
        with closing(Cluster(brokers, self.case.title.format(self.size))) as cluster:
            announce(f"set-up: {cluster.title}")
            for broker in brokers:
                announce(f"{cluster.describe([broker])} is at {broker.url}, with its data and log in {broker.home}")
            async with asyncio.TaskGroup() as group:
                watching = group.create_task(cluster.watch())
                await self.run_phases(cluster)
                watching.cancel()

    async def run_phases(self, cluster: Cluster) -> None:
        case = self.case(cluster, self.size)
        began = time.monotonic()
        await case.fill()
        cluster.record("set-up: time", time.monotonic() - began, " s")
        await measure_idle(case, self.watch_s)
        for number, event in enumerate(self.events, 1):
            victim = await measure_event(case, event, self.watch_s)
            if number < len(self.events):
                await cluster.recover(event, victim)


def run(settings: Settings) -> None:
    for _ in range(settings.rounds):
        for plan in PLANS.values():
            for events in plan.series:
                Trial(plan.case, settings.size(plan.size, plan.quick_size), events, settings.size(WATCH_S, 1)).run()
