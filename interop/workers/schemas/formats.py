"""What a round needs from a schema language."""

import random
from typing import Any, Protocol


class Mismatch(Exception):
    """The other implementation cannot read a payload with a reader's schema."""


class Schema(Protocol):
    """One version. No method changes it."""

    def definition(self) -> str:
        """Returns the text to register."""

    def changed(self, dice: random.Random) -> tuple["Schema", str]:
        """Returns a copy with one random change, which may be incompatible, and the name of that change."""

    def draw_value(self, dice: random.Random) -> Any:
        """Returns a valid value, as a Python application would publish it."""

    def read(self, payload: bytes, writer: "Schema") -> Any:
        """Returns what another implementation reads with this schema, or raises `Mismatch`."""
