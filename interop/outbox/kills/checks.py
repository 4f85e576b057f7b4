"""Compares what the brokers store with what the application has committed."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple


class Order(NamedTuple):
    """A row that the application has inserted in the same transaction as a task."""

    ticket: str
    topic: str
    token: str
    is_tracked: bool


class Task(NamedTuple):
    ticket: str
    topic: str
    token: str
    id: str


def violations(orders: Iterable[Order], tasks: Iterable[Task], tracked: Mapping[str, str]) -> Iterator[str]:
    """`tracked` has the task id of each row that is left in the outbox, by ticket."""
    stored: dict[str, list[Task]] = defaultdict(list)
    for task in tasks:
        stored[task.ticket].append(task)
    for order in orders:
        match stored.pop(order.ticket, []):
            case []:
                yield f"lost: {order}"
            case [task] if (task.topic, task.token) != (order.topic, order.token):
                yield f"changed: {order} is stored as {task}"
            case [task] if tracked.get(order.ticket) != (task.id if order.is_tracked else None):
                yield f"wrongly tracked: {order} is stored as {task.id}, but the outbox says {tracked.get(order.ticket)}"
            case [_, _, *_] as copies:
                yield f"doubled: {order} is stored as {[copy.id for copy in copies]}"
    for copies in stored.values():
        yield f"not committed: {copies}"
