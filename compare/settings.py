"""What every group of comparisons is told."""

from dataclasses import dataclass
from typing import TypeVar

T = TypeVar("T")


@dataclass(frozen=True)
class Settings:
    rounds: int
    #: The run only shows that the comparisons work.
    is_quick: bool

    def size(self, full: T, quick: T) -> T:
        return quick if self.is_quick else full

    @property
    def many_queues(self) -> int:
        return self.size(1_000, 10)
