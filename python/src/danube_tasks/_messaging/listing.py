"""Lists tasks, at once or in pages. A listing that would leave tasks out raises an error."""

from collections.abc import Awaitable, Callable
from dataclasses import asdict, dataclass
from typing import Any

from .._errors import Refused
from .._task import TaskInfo, TaskPage, info_of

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

    async def up_to(self, limit: int | None) -> list[TaskInfo]:
        """Returns `limit` tasks, or all if there is no limit or fewer match."""
        found = await self._request(limit or _PAGE_LEN_MAX)
        first = [info_of(task) for task in found.tasks]
        if len(first) == limit or not (found.is_truncated or found.gaps):
            return first
        # The unpaged result stays in front, because only it begins with the running or the latest tasks.
        tasks = {(task.id, task.subscription): task for task in first}
        cursor = None
        while True:
            page = await self.page(_PAGE_LEN_MAX, cursor)
            tasks.update({(task.id, task.subscription): task for task in page.tasks})
            cursor = page.next_cursor
            if cursor is None or (limit and len(tasks) >= limit):
                return list(tasks.values())[: limit or None]

    async def page(self, limit: int, cursor: str | None) -> TaskPage:
        """Returns the next page of tasks. It skips empty pages, which occur because the broker bounds its work per page."""
        while True:
            found = await self._request(limit, cursor or "start")
            if found.gaps:
                raise Refused(f"the listing is incomplete: {'; '.join(found.gaps)}")
            cursor = found.next_cursor or None
            if found.tasks or cursor is None:
                return TaskPage([info_of(task) for task in found.tasks], cursor)

    async def _request(self, limit: int, cursor: str = "") -> Any:
        return await self._call("ListTasks", **asdict(self._filters), limit=min(limit, _PAGE_LEN_MAX), cursor=cursor)
