"""A map with a limit on its size, and on the age of its entries."""

import math
import time
from typing import Generic, NamedTuple, TypeVar

K = TypeVar("K")
V = TypeVar("V")


class Cached(NamedTuple, Generic[V]):
    value: V
    until: float


class Cache(Generic[K, V]):
    """When it is full, it drops the entry that was stored first. Only one thread may use it."""

    def __init__(self, size_max: int, age_max_s: float = math.inf) -> None:
        self._size_max = size_max
        self._age_max_s = age_max_s
        self._entries: dict[K, Cached[V]] = {}

    def get(self, key: K) -> Cached[V] | None:
        entry = self._entries.get(key)
        return entry if entry and time.monotonic() < entry.until else None

    def put(self, key: K, value: V) -> V:
        if not self.remove(key) and len(self._entries) >= self._size_max:
            del self._entries[next(iter(self._entries))]
        self._entries[key] = Cached(value, time.monotonic() + self._age_max_s)
        return value

    def remove(self, key: K) -> bool:
        """Returns whether the key had an entry, of any age."""
        return self._entries.pop(key, None) is not None
