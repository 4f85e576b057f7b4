"""Finds and cancels the tasks of a tree, on whichever topics they are."""

import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any

from .._errors import Refused
from .._message import PARTITION, task_id, topic_name
from .._task_name import TaskName, spells_name
from .._transport.io import log

_SHORT_ID = re.compile(r"[^/].*@[0-9]+")
_FULL_ID = re.compile(r"/[^/]+/.+@[0-9]+")
# gRPC status codes.
_NOT_FOUND = 5
_DENIED = 7


class Trees:
    def __init__(self, call: Callable[..., Awaitable[Any]]) -> None:
        self._call = call

    async def full_root(self, root: str, topics: Sequence[str] = ()) -> str:
        """Expands a short task id. A tree may have any name, so an existing tree that is called `jobs@7` wins."""
        if spells_name(root):
            log.warning("the text %r stands for a tree here; for the task with that name, pass `named(queue, text)`", root)
        if not _SHORT_ID.fullmatch(root):
            return root
        with suppress(Refused):
            if await self._topics_of(root):
                return root
            if await self._topics_of(task_id(root)):
                return task_id(root)
        return task_id(root) if _queue_of(root) in map(topic_name, topics) else root

    async def cancel(self, root: str, topics: Sequence[str], reason: str) -> int:
        root = await self.full_root(root, topics)
        interrupted: dict[str, int] = {}
        # Until it is interrupted, a task may submit another to a topic that had none.
        while new := set(map(topic_name, topics) if topics else await self._topics_of(root)) - set(interrupted):
            for topic in sorted(new):
                interrupted[topic] = await self._cancel_on(topic, root, reason)
        # A client may cancel a task that it may not list. The broker then finds the descendants.
        is_task = _FULL_ID.fullmatch(root) or (_SHORT_ID.fullmatch(root) and not interrupted)
        if is_task and not topics and _queue_of(root) not in interrupted:
            try:
                interrupted[_queue_of(root)] = await self._cancel_on(_queue_of(root), task_id(root), reason)
            except Refused as refusal:
                if refusal._code != _NOT_FOUND:
                    if not interrupted:
                        raise
                    log.warning("task %s itself may go on: %s", root, refusal)
        if not interrupted:
            raise Refused(f"no task of {root!r} was found where this client may read; name its topics")
        return sum(interrupted.values())

    async def cancel_named(self, name: TaskName[Any, Any], reason: str) -> int:
        return self._report(await self._call("CancelTasks", topic=name.topic, task_name=name.text, reason=reason), str(name))

    async def _cancel_on(self, topic: str, root: str, reason: str) -> int:
        return self._report(await self._call("CancelTasks", topic=topic, root=root, reason=reason), root)

    def _report(self, cancelled: Any, root: str) -> int:
        if cancelled.is_incomplete:
            log.warning("descendants of %r may go on: not all could be found, or this client may not cancel them", root)
        return int(cancelled.interrupted)

    async def _topics_of(self, root: str) -> list[str]:
        try:
            found = await self._call("ListTasks", root=root, limit=1)
        except Refused as refusal:
            if refusal._code == _DENIED and (_FULL_ID.fullmatch(root) or _SHORT_ID.fullmatch(root)):
                return []
            raise
        for gap in found.gaps:
            log.warning("%r may go on elsewhere: %s", root, gap)
        topics = [PARTITION.sub("", partition) for partition in found.topics]
        if found.gaps and _FULL_ID.fullmatch(root):
            # Some brokers may not have responded to the search for the tree's topics, so always include the root task's queue.
            topics.append(_queue_of(root))
        return topics


def _queue_of(task: str) -> str:
    return PARTITION.sub("", topic_name(task.rpartition("@")[0]))
