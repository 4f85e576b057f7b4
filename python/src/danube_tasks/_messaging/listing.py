"""Lists tasks, at once or in pages, and reports what a listing leaves out."""

from collections.abc import Awaitable, Callable
from dataclasses import asdict, dataclass
from typing import Any

from .._errors import Refused
from .._task import TaskInfo, TaskPage, info_of
from .._transport.io import log

_LIMIT_DEFAULT = 100
_PAGE_LEN_MAX = 1_000


@dataclass(frozen=True)
class Filters:
    topic: str
    root: str
    key: str
    state: str
    signal: str
    needs_input: bool
    task_name: str


class Listing:
    def __init__(self, call: Callable[..., Awaitable[Any]], filters: Filters) -> None:
        self._call = call
        self._filters = filters

    async def first(self, limit: int) -> list[TaskInfo]:
        """Returns up to `limit` tasks, and warns if there may be more."""
        limit = limit or _LIMIT_DEFAULT
        found = await self._request(limit)
        if limit > _PAGE_LEN_MAX and found.is_truncated:
            try:
                return await self._extend([info_of(task) for task in found.tasks], limit)
            except (Refused, TimeoutError) as error:
                # Unlike the unpaged listing, a request for a page fails if any broker is down.
                log.warning("cannot list more than %d tasks: %s", len(found.tasks), error)
        if self._filters.key and found.gaps and not found.tasks:
            raise Refused(f"the search for key {self._filters.key!r} is incomplete: {'; '.join(found.gaps)}")
        self._warn_of_gaps(found)
        if found.is_truncated:
            _warn_of_cut(len(found.tasks))
        return [info_of(task) for task in found.tasks]

    async def page(self, limit: int, cursor: str | None) -> TaskPage:
        """Returns the next page of tasks. It skips empty pages, which occur because the broker bounds its work per page."""
        while True:
            found = await self._request(limit, cursor or "start")
            self._warn_of_gaps(found)
            cursor = found.next_cursor or None
            if found.tasks or cursor is None:
                return TaskPage([info_of(task) for task in found.tasks], cursor)

    async def _extend(self, first: list[TaskInfo], limit: int) -> list[TaskInfo]:
        """Appends tasks from paged requests to `first`, the result of an unpaged request, up to `limit` tasks.

        `first` stays in front, because only an unpaged request lists the running or the latest tasks first.
        """
        tasks = {(task.id, task.subscription): task for task in first}
        cursor = None
        while True:
            page = await self.page(_PAGE_LEN_MAX, cursor)
            tasks.update({(task.id, task.subscription): task for task in page.tasks})
            cursor = page.next_cursor
            if cursor is None or len(tasks) > limit:
                break
        if len(tasks) > limit:
            _warn_of_cut(limit)
        return list(tasks.values())[:limit]

    async def _request(self, limit: int, cursor: str = "") -> Any:
        return await self._call("ListTasks", **asdict(self._filters), limit=min(limit, _PAGE_LEN_MAX), cursor=cursor)

    def _warn_of_gaps(self, found: Any) -> None:
        if found.gaps:
            subject = f"key {self._filters.key!r}" if self._filters.key else "the listing"
            log.warning("%s may have more tasks: %s", subject, "; ".join(found.gaps))


def _warn_of_cut(count: int) -> None:
    log.warning("the listing was cut after %d tasks, and more may match; raise `limit`, or use `task_page`", count)
