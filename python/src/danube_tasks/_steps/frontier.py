"""Tells whether a handler has got beyond the point that its task's earlier deliveries could reach. It does no I/O.

A delivery never parks while a step is ready to run. If replaying the step log alone leads to an unrecorded step, an earlier
delivery was therefore interrupted there, even if that has cost no attempt.
"""


class Frontier:
    def __init__(self) -> None:
        self.loaded = 0
        """The number of log entries that the handler has recorded in earlier deliveries."""
        self._is_passed = False

    @property
    def was_reached_before(self) -> bool:
        """Whether an earlier delivery has reached this point in the handler, because it had all the results returned so far."""
        return self.loaded > 0 and not self._is_passed

    def returned(self, end: tuple[int, float, int]) -> None:
        """Notes that a durable call has returned, and where it ended in the order of the step log.

        A sleep or a join can end after the last entry.
        """
        if end > (self.loaded, 0, 0):
            self._is_passed = True

    def answered(self) -> None:
        """Notes that the handler has read the answer to a `ctx.park`, which has no entry in the step log."""
        self._is_passed = True
