"""What a compared system does with one topic."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

EVENT = {"order": 17, "status": "paid", "note": "x" * 160}
# The events that a loop fetches ahead, that a handler may have at a time, and that are published at a time in bulk.
WINDOW = 100

#: Reads and checks this many events from the start of the topic, with a subscription of its own.
Reader = Callable[[int], Awaitable[None]]


@dataclass(frozen=True)
class Topic:
    publish: Callable[[], Awaitable[object]]
    confirmed_loop: Reader
    unconfirmed_loop: Reader | None = None
    handler: Reader | None = None
