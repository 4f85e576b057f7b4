"""Asks a broker again whether it supports workflows.

A broker reports that only when a consumer joins, and its cluster's upgrade may have been finalized since.
"""

from typing import Any

from .._cluster import Cluster
from .._consumer import Consumer, unique_name
from .._consuming.options import consumer_fields
from .._session import Queue

NO_WORKFLOWS = "the broker is too old for workflows and deferred tasks; upgrade it, and finalize the upgrade of a cluster"


class _Probe:
    """The callbacks of a consumer that joins without credit, only to learn whether the broker supports workflows."""

    knows_workflows = False

    def joined(self, queue: Queue) -> None:
        self.knows_workflows = queue.knows_workflows

    def delivered(self, queue: Queue, deliveries: Any) -> None:
        """Does nothing, because a consumer without credit gets no deliveries."""

    def revoked(self, queue: Queue, stale: Any) -> None:
        """Does nothing, because the probe holds no leases."""


async def probe_workflows(cluster: Cluster, partition: str, subscription: str) -> bool:
    probe = _Probe()
    name = f"probe-{unique_name()}"
    # It must neither change the subscription's type nor be assigned any key.
    fields = consumer_fields("keep", None, None) | {"key_filters": [name], "subscription": subscription, "concurrency": 1}
    consumer = Consumer(cluster, probe, 0, consumer_name=name, **fields)
    consumer.must_keep_type = False
    try:
        await consumer.join([partition])
    finally:
        await consumer.close()
    return probe.knows_workflows
