"""What a check knows of the whole deploy, beyond the worker that it replays."""

from collections.abc import Sequence
from typing import NamedTuple


class Deploy(NamedTuple):
    topics: Sequence[str] = ()
    """The queues and patterns of all workers that are checked."""
    fails_on_skipped: bool = False

    def serves(self, queue: str) -> bool:
        return any(_matches(topic.split("/"), queue.split("/")) for topic in self.topics)


def _matches(pattern: list[str], parts: list[str]) -> bool:
    if pattern[-1] == "**":
        pattern = pattern[:-1]
        parts = parts[: len(pattern)]
    return len(pattern) == len(parts) and all(expected in ("*", part) for expected, part in zip(pattern, parts, strict=True))
