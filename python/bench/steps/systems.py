"""What the workloads need of a system."""

from typing import NamedTuple, Protocol

from .reader import Reader
from .work import Job


class FanOut(NamedTuple):
    total: int
    """The sum of the children's results. Each child returns its number."""
    runs: int
    """How often the parent's handler ran from the top."""


class Steps(Protocol):
    async def run_steps(self, steps: int) -> list[float]:
        """Runs a task to its end, and returns the time at which each step ran."""

    async def fan_out(self, children: int) -> FanOut: ...

    async def suspend(self, steps: int) -> str:
        """Returns a task that waits after its steps."""

    async def resume(self, task: str) -> float:
        """Returns the seconds in which a worker without the task in memory has replayed its steps and ended it."""


class Output(Protocol):
    async def start(self, job: Job) -> str:
        """Starts a task, and returns the name of its stream."""

    async def read(self, stream: str, reader: Reader, is_live: bool) -> None: ...

    async def finish(self, stream: str) -> None:
        """Waits for the end of the task."""
