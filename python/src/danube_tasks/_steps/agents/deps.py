"""Notices that a tool has changed its run's `deps`. A replay skips the tool, and so loses the change."""

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import is_dataclass
from itertools import islice
from types import SimpleNamespace
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from pydantic import BaseModel

from ..._context import Context
from ..._transport.io import log

# Maximum number of values in `deps` that are checked for changes after a tool call: in total, and per container.
_MEMBERS = 2_000
_CONTAINER_MEMBERS = 200
_COMPLAINT = "%s changes `%s`, which a replay does not repeat; return the data from the tool instead"

# For the store of each test with `replay=True`: the containers in `deps` that each step has changed, by step and path.
_changes: WeakKeyDictionary[object, dict[str, dict[str, Any]]] = WeakKeyDictionary()
# The tools about which this process has warned.
_warned: deque[str] = deque(maxlen=1_000)


class _Container(NamedTuple):
    value: Any
    size: int
    members: dict[str, Any]


@contextmanager
def watched(task: Context[Any], step: str, tool: str, deps: object) -> Iterator[None]:
    """Detects whether a tool call changes `deps`. A change is recorded in a workflow's replay test, and otherwise logged."""
    before = _snapshot(deps)
    yield
    if not (changed := _changed_since(before)):
        return
    steps = task._durable()
    if steps.is_workflow and steps._store.restarts:
        _changes.setdefault(steps._store, {})[step] = changed
    elif tool not in _warned:
        _warned.append(tool)
        log.warning("task %s: " + _COMPLAINT, task.id, tool, next(iter(changed)))


def check_replay(task: Context[Any], step: str, tool: str, deps: object) -> None:
    """Fails a replay test if the handler has recreated a container in `deps` that this step's tool has changed.

    A container that outlives the handler keeps the change, as a database would.
    """
    store = task._durable()._store
    if store.restarts and (changed := _changes.get(store, {}).get(step)):
        now = _snapshot(deps)
        for path, value in changed.items():
            if path in now and now[path].value is not value:
                raise AssertionError("the handler is not replay-safe: " + _COMPLAINT % (tool, path))


def _snapshot(deps: object) -> dict[str, _Container]:
    """Returns the containers of plain data in `deps` by path, breadth first. Skips other objects, such as clients."""
    found: dict[str, _Container] = {}
    seen: set[int] = set()
    pending = deque([("deps", deps)])
    left = _MEMBERS
    while pending and left > 0:
        path, value = pending.popleft()
        if id(value) not in seen and (container := _container(value, is_root=value is deps)):
            seen.add(id(value))
            found[path] = container
            left -= len(container.members)
            pending.extend((path + suffix, member) for suffix, member in container.members.items())
    return found


def _changed_since(before: dict[str, _Container]) -> dict[str, Any]:
    """Returns, by path, the containers whose contents have changed since the snapshot `before`."""
    changed = {}
    for path, old in before.items():
        new = _container(old.value, is_root=True)
        if new and (new.size != old.size or _identities(new) != _identities(old)):
            changed[path] = old.value
    return changed


def _identities(container: _Container) -> dict[str, object]:
    return {key: member if isinstance(member, str | bytes | int) else id(member) for key, member in container.members.items()}


def _container(value: Any, is_root: bool) -> _Container | None:
    try:
        if isinstance(value, dict):
            items = islice(value.items(), _CONTAINER_MEMBERS)
            return _Container(value, len(value), {f"[{key!r}]": member for key, member in items})
        if isinstance(value, list | tuple | set | deque):
            members = islice(value, _CONTAINER_MEMBERS)
            return _Container(value, len(value), {f"[{index}]": member for index, member in enumerate(members)})
        if is_root or is_dataclass(value) or isinstance(value, BaseModel | SimpleNamespace):
            names = [*getattr(value, "__dict__", ()), *getattr(type(value), "__slots__", ())]
            fields = {f".{name}": getattr(value, name, None) for name in names if not name.startswith("_")}
            return _Container(value, len(fields), fields)
    except RuntimeError:
        # A parallel tool is changing the container on another thread. That change is reported for that tool.
        return None
    return None
