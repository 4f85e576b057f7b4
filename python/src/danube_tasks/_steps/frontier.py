"""Tells whether a run has got further than the deliveries before it could. It does no I/O.

A delivery does not park before a step that can run. If recorded entries alone lead to a new step, an earlier delivery
has therefore been interrupted there, even if that has used no attempt.
"""


class Frontier:
    def __init__(self) -> None:
        self.loaded = 0
        """The number of log entries that the handler has recorded in earlier deliveries."""
        self._is_passed = False

    @property
    def was_reached_before(self) -> bool:
        """Whether this run has so far got only results that an earlier delivery had too, which thus reached the same point."""
        return self.loaded > 0 and not self._is_passed

    def returned(self, end: tuple[int, float, int]) -> None:
        """Notes that a call has returned, which ended at the `Moment` `end`. A sleep or a join can end after the last entry."""
        if end > (self.loaded, 0, 0):
            self._is_passed = True

    def answered(self) -> None:
        """Notes that the handler has read the answer to a `ctx.park`, which has no entry in the step log."""
        self._is_passed = True
