"""Tracks whether a handler is still replaying code that an earlier delivery of its task could reach. It does no I/O.

A task never parks while a step is ready to run. So if the recorded results alone lead to an unrecorded step, an earlier delivery
was interrupted at that step, even if no attempt was counted.
"""


class Frontier:
    def __init__(self) -> None:
        self.loaded = 0
        """The number of log entries that the handler has recorded in earlier deliveries."""
        self.inherited = 0
        """How many of the `loaded` entries the broker has written, such as inherited deferred tasks and used keys."""
        self._is_passed = False

    @property
    def was_reached_before(self) -> bool:
        """Whether an earlier delivery has reached this point in the handler: all results so far came from the step log."""
        return self.loaded > self.inherited and not self._is_passed

    def returned(self, end: tuple[int, float, int]) -> None:
        """Notes that a durable call has returned. `end` is the position of its completion in the step log.

        For a sleep or a join, that position can be past the log's last entry.
        """
        if end > (self.loaded, 0, 0):
            self._is_passed = True

    def answered(self) -> None:
        """Notes that the handler has read the answer to a `ctx.park`, which has no entry in the step log."""
        self._is_passed = True
