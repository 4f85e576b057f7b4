"""Asks the broker how much longer the tracked rows of the outbox must stay: until `KEPT_S` after their tasks have ended."""

import time
from collections import defaultdict
from collections.abc import Mapping
from typing import Any

from .._cluster import Cluster
from .._errors import Away, DanubeError, Refused
from .._message import split_task_id
from .._messaging.backend import TASKS
from .._task import UNFINISHED
from .._transport.io import log
from ._store import KEPT_S

_CALL_S = 20.0
# How long a row stays if the broker cannot tell the state of its task, in seconds.
_UNKNOWN_S = 600.0
# A row that has less time left is deleted at once, so that a task that has run when it was due is looked up only once.
_SLACK_S = 3600.0
# gRPC status codes.
_NOT_FOUND = 5
_PRECONDITION = 9


async def remaining_s(cluster: Cluster, tasks: Mapping[int, str]) -> dict[int, float]:
    """Takes the task ids of up to 1,000 rows. Returns each row's remaining seconds, which are 0 if it may be deleted."""
    remaining = dict.fromkeys(tasks, _UNKNOWN_S)
    partitions: dict[str, dict[int, int]] = defaultdict(dict)
    for row_id, task in tasks.items():
        try:
            partition, offset = split_task_id(task)
        except Refused:
            remaining[row_id] = 0
        else:
            partitions[partition][row_id] = offset
    for partition, rows in partitions.items():
        try:
            by_offset = await _of_partition(cluster, partition, set(rows.values()))
        except (DanubeError, TimeoutError) as error:
            log.debug("the outbox keeps its tracked rows for %r, whose tasks cannot be looked up: %s", partition, error)
            if isinstance(error, Away) and not error._code:
                break
        else:
            remaining.update({row_id: by_offset.get(offset, _UNKNOWN_S) for row_id, offset in rows.items()})
    return remaining


async def _of_partition(cluster: Cluster, partition: str, offsets: set[int]) -> dict[int, float]:
    remaining: dict[int, float] = {}
    # A response omits tasks once it has reached its size limit.
    while missing := sorted(offsets - remaining.keys()):
        try:
            found = await cluster.call_once(TASKS + "GetResults", _CALL_S, {"topic": partition, "offsets": missing})
        except Refused as refusal:
            if refusal._code == _NOT_FOUND:
                return dict.fromkeys(offsets, 0)
            if refusal._code == _PRECONDITION:
                return {offset: await _in_any_subscription(cluster, partition, offset) for offset in offsets}
            raise
        if not (found.tasks or found.unknown):
            break
        remaining.update(dict.fromkeys(found.unknown, 0))
        remaining.update({split_task_id(task.id)[1]: _of_task(task) for task in found.tasks})
    return remaining


def _of_task(task: Any) -> float:
    # An operator can still let a blocked task run.
    if task.state in UNFINISHED or task.state == "blocked":
        return KEPT_S
    left_s: float = min(task.since / 1000 + KEPT_S - time.time(), KEPT_S)
    return left_s if left_s > _SLACK_S else 0


async def _in_any_subscription(cluster: Cluster, partition: str, offset: int) -> float:
    """Serves a queue that has several subscriptions, none of which speaks for its tasks."""
    probe = await cluster.call_once(TASKS + "ProbeTask", _CALL_S, {"topic": partition, "offset": offset})
    return 0 if probe.is_finished else KEPT_S
