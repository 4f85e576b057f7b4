"""Tracks whether the application of a loop still asks for messages.

The application's threads enter it for the time of each `receive`. The I/O thread calls the rest.

Invariant: a loop is never declared absent during a `receive`, nor within an ack timeout after one.
"""

import math
import threading
import time

from .delivery import Delivery


class Attention:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._receives = 0
        self._asked_at = time.monotonic()
        # Whether the loop has left its subscription, or is about to.
        self.is_absent = False

    def __enter__(self) -> None:
        with self._lock:
            self._receives += 1

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._asked_at = time.monotonic()
            self._receives -= 1

    def overdue_at(self, in_hand: list[Delivery], buffered: list[Delivery]) -> float:
        """Returns when the application has been away for too long, given its unsettled messages and those that wait for it."""
        if self._receives or not (in_hand or buffered):
            return math.inf
        lease_ms = max(delivery.lease_ms for delivery in in_hand or buffered)
        return max([self._asked_at + lease_ms / 1000, *(delivery.expires_at for delivery in in_hand)])

    def give_up(self, in_hand: list[Delivery], buffered: list[Delivery]) -> bool:
        """Declares the loop absent if it is overdue, and returns whether it is."""
        with self._lock:
            self.is_absent = self.overdue_at(in_hand, buffered) <= time.monotonic()
            return self.is_absent
