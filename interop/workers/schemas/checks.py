"""What the producers and consumers of a round have done, and what is wrong with it."""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from .formats import Mismatch, Schema
from .values import as_in_typescript, is_same

MODES = ("backward", "forward", "full", "none")
CHECKS = ("stored", "unsound", "unreadable", "wrong_value", "missed_mismatch")


@dataclass(frozen=True)
class Failure:
    """An error of a library, in place of a value."""

    type: str
    message: str


@dataclass(frozen=True)
class Published:
    library: str
    version: int
    value: Any
    #: The stored message's version and bytes.
    stored_version: int | None
    payload: bytes


@dataclass(frozen=True)
class Received:
    library: str
    #: `None` for a consumer without a reader's version.
    version: int | None
    offset: int
    value: Any | Failure


@dataclass
class History:
    mode: str
    versions: dict[int, Schema] = field(default_factory=dict)
    #: In the order of their offsets.
    published: list[Published] = field(default_factory=list)
    received: list[Received] = field(default_factory=list)

    def promises(self, writer: int, reader: int) -> bool:
        if reader > writer:
            return self.mode in ("backward", "full")
        return reader == writer or self.mode in ("forward", "full")

    def expected(self, message: Published, reader: int) -> Any | Mismatch:
        try:
            return self.versions[reader].read(message.payload, self.versions[message.version])
        except Mismatch as mismatch:
            return mismatch


def violations(history: History) -> dict[str, list[str]]:
    """Returns the descriptions of what each failed check has found."""
    found = defaultdict(list)
    for check, description in [*_in_published(history), *_in_received(history)]:
        found[check].append(description)
    return found


def _in_published(history: History) -> Iterator[tuple[str, str]]:
    for offset, message in enumerate(history.published):
        subject = f"offset {offset}, from {message.library} at version {message.version}"
        stored = history.expected(message, message.version)
        if message.stored_version != message.version or not is_same(stored, message.value):
            yield "stored", f"{subject}: {message.value!r} is stored as {stored!r}, at version {message.stored_version}"
            continue
        for reader in history.versions:
            if history.promises(message.version, reader) and isinstance(expected := history.expected(message, reader), Mismatch):
                yield "unsound", f"{subject}: `{history.mode}` has admitted version {reader}, but {expected}"


def _in_received(history: History) -> Iterator[tuple[str, str]]:
    for received in history.received:
        message = history.published[received.offset]
        expected = history.expected(message, received.version or message.version)
        if received.library == "typescript":
            expected = as_in_typescript(expected)
        if check := _failed_check(expected, received.value):
            subject = f"offset {received.offset} of version {message.version}, in {received.library} at {received.version}"
            yield check, f"{subject}: expected {expected!r}, got {received.value!r}"


def _failed_check(expected: Any | Mismatch, value: Any | Failure) -> str | None:
    if isinstance(expected, Mismatch):
        return None if isinstance(value, Failure) and value.type == "InvalidPayload" else "missed_mismatch"
    if isinstance(value, Failure):
        return "unreadable"
    return None if is_same(expected, value) else "wrong_value"
