"""Finds and cancels the tasks of a tree, on whichever topics they are."""

import re
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from .._errors import Refused
from .._message import PARTITION, task_id, topic_name
from .._task_name import TaskName

_SHORT_ID = re.compile(r"[^/].*@[0-9]+")
_FULL_ID = re.compile(r"/[^/]+/.+@[0-9]+")
# gRPC status codes.
_NOT_FOUND = 5
_DENIED = 7
_PAGE_LEN = 1_000
# Stands for the description that a broker of the previous release does not give.
_DESCENDANTS = "descendants that were not found, or that this client may not cancel"


class _Found(NamedTuple):
    topics: list[str]
    has_gaps: bool = False


class Trees:
    """Serves one call of a client."""

    def __init__(self, call: Callable[..., Awaitable[Any]]) -> None:
        self._call = call
        # The number of interrupted tasks, for each topic on which the tree is cancelled.
        self._interrupted: dict[str, int] = {}
        # Describes the tasks that may go on.
        self._left: list[str] = []

    async def full_root(self, root: str, topics: Sequence[str] = ()) -> str:
        """Expands a short task id. A tree may have any name, so an existing tree that is called `jobs@7` wins."""
        if not _SHORT_ID.fullmatch(root):
            return root
        with suppress(Refused):
            if (await self._find(root)).topics:
                return root
            if (await self._find(task_id(root))).topics:
                return task_id(root)
        return task_id(root) if _queue_of(root) in map(topic_name, topics) else root

    async def cancel(self, root: str, topics: Sequence[str], reason: str) -> int:
        root = await self.full_root(root, topics)
        if topics:
            await self._cancel_on(map(topic_name, topics), root, reason)
            return self._conclude(root)
        # Until it is interrupted, a task may submit another to a topic that had none.
        while await self._cancel_on((found := await self._find(root)).topics, root, reason):
            pass
        # A client may cancel a task that it may not list. The broker finds a task's descendants, and reports those that go on.
        is_task = _FULL_ID.fullmatch(root) or (_SHORT_ID.fullmatch(root) and not self._interrupted)
        if is_task:
            await self._cancel_task(task_id(root), reason)
        if found.has_gaps and not (is_task and _queue_of(root) in self._interrupted):
            await self._cancel_by_pages(root, reason)
        if not (self._interrupted or self._left):
            raise Refused(f"no task of {root!r} was found where this client may read; name its topics")
        return self._conclude(root)

    async def cancel_named(self, name: TaskName[Any, Any], reason: str) -> int:
        self._record(name.topic, await self._call("CancelTasks", topic=name.topic, task_name=name.text, reason=reason))
        return self._conclude(str(name))

    async def _cancel_task(self, task: str, reason: str) -> None:
        try:
            await self._cancel_on([_queue_of(task)], task, reason)
        except Refused as refusal:
            if refusal._code != _NOT_FOUND:
                if not self._interrupted:
                    raise
                self._left.append(f"the task itself ({refusal})")

    async def _cancel_by_pages(self, root: str, reason: str) -> None:
        """Reads the queues to their ends, whereas `_find` reads only the newest tasks of those that respond."""
        cursor, has_found = "start", False
        while cursor:
            try:
                page = await self._call("ListTasks", root=root, limit=_PAGE_LEN, cursor=cursor)
            except TimeoutError as error:
                return self._left.append(f"tasks on queues that cannot be searched ({error})")
            has_found |= await self._cancel_on(_topics_of(page), root, reason)
            cursor = page.next_cursor
        if has_found:
            await self._cancel_by_pages(root, reason)

    async def _cancel_on(self, topics: Iterable[str], root: str, reason: str) -> bool:
        """Cancels the tree on those of the topics where it is not cancelled yet. Returns whether there were any."""
        new = sorted(set(topics) - self._interrupted.keys())
        for topic in new:
            self._record(topic, await self._call("CancelTasks", topic=topic, root=root, reason=reason))
        return bool(new)

    def _record(self, topic: str, cancelled: Any) -> None:
        self._interrupted[topic] = cancelled.interrupted
        if cancelled.is_incomplete:
            self._left += cancelled.left or [_DESCENDANTS]

    def _conclude(self, root: str) -> int:
        if self._left:
            message = f"the cancellation of {root!r} is incomplete, and these may go on: {'; '.join(self._left)}"
            raise Refused(message, reason="cancel_incomplete")
        return sum(self._interrupted.values())

    async def _find(self, root: str) -> _Found:
        try:
            found = await self._call("ListTasks", root=root, limit=1)
        except Refused as refusal:
            if refusal._code == _DENIED and (_FULL_ID.fullmatch(root) or _SHORT_ID.fullmatch(root)):
                return _Found([])
            raise
        return _Found(_topics_of(found), bool(found.gaps))


def _topics_of(listing: Any) -> list[str]:
    return [PARTITION.sub("", partition) for partition in listing.topics]


def _queue_of(task: str) -> str:
    return PARTITION.sub("", topic_name(task.rpartition("@")[0]))
