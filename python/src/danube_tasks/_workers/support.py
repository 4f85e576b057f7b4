"""Asks a broker again whether it knows workflows. It says so only at a join, and may have been finalized since."""

from typing import Any

from .._cluster import Cluster
from .._consumer import Consumer, unique_name
from .._session import Queue

NO_WORKFLOWS = "the broker is too old for workflows and deferred tasks; upgrade it, and finalize the upgrade of a cluster"


class _Probe:
    """The receiver of a worker without credit."""

    knows_workflows = False

    def joined(self, queue: Queue) -> None:
        self.knows_workflows = queue.knows_workflows

    def delivered(self, queue: Queue, deliveries: Any) -> None:
        """Nothing is delivered without credit."""

    def revoked(self, queue: Queue, stale: Any) -> None:
        """It has no leases to lose."""


async def probe_workflows(cluster: Cluster, partition: str, subscription: str) -> bool:
    probe = _Probe()
    consumer = Consumer(cluster, probe, 0, consumer_name=f"probe-{unique_name()}", subscription=subscription, concurrency=1)
    try:
        await consumer.join([partition])
    finally:
        await consumer.close()
    return probe.knows_workflows
