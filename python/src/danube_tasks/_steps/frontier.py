"""Tells whether a run has got further than the deliveries before it could. It does no I/O.

A delivery does not park before a step that can run. If recorded entries alone lead to a new step, an earlier delivery
has therefore been interrupted there, even if that has used no attempt.
"""


class Frontier:
    def __init__(self) -> None:
        self.loaded = 0
        """The number of the workers' entries that earlier deliveries have recorded."""
        self._is_passed = False

    @property
    def was_reached_before(self) -> bool:
        """Whether an earlier delivery has had all that this run has got so far."""
        return self.loaded > 0 and not self._is_passed

    def returned(self, end: tuple[int, float, int]) -> None:
        """Takes the `Moment` at which a call has ended. A sleep or a join can end after the last entry."""
        if end > (self.loaded, 0, 0):
            self._is_passed = True

    def answered(self) -> None:
        """Notes that the handler has looked at the end of a park, which has no entry."""
        self._is_passed = True
