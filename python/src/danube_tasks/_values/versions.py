"""Checks the options with which a producer or a reader chooses a version of a schema."""

import re
from typing import Literal, NamedTuple

VERSION_MAX = (1 << 32) - 1

ReaderVersion = int | Literal["latest"]


class SchemaChoice(NamedTuple):
    """A producer's options `schema` and `schema_version`. Without a subject, the topic's applies."""

    subject: str | None = None
    version: int | None = None
    is_minimum: bool = False

    @property
    def is_explicit(self) -> bool:
        return self.subject is not None or self.version is not None

    def accepts(self, version: int) -> bool:
        return self.version is None or version == self.version or (self.is_minimum and version > self.version)


NO_CHOICE = SchemaChoice()


def parse_choice(subject: str | None, version: object) -> SchemaChoice:
    if version is None:
        return SchemaChoice(subject) if subject else NO_CHOICE
    minimum = re.fullmatch(r"\s*>=\s*([0-9]{1,10})\s*", version) if isinstance(version, str) else None
    number = version_number(int(minimum[1]) if minimum else version)
    if number is None:
        raise ValueError(f'schema_version is {version!r}; it must be a whole number from 1, or a minimum such as ">=2"')
    return SchemaChoice(subject or None, number, is_minimum=minimum is not None)


def checked_reader_version(version: object) -> ReaderVersion | None:
    if version is None:
        return None
    if version == "latest":
        return "latest"
    number = version_number(version)
    if number is None:
        raise ValueError(f'reader_version is {version!r}; it must be a whole number from 1, or "latest"')
    return number


def version_number(given: object) -> int | None:
    """Returns a version as an `int`, or None if no schema can have it."""
    if isinstance(given, bool) or not isinstance(given, int | float):
        return None
    return int(given) if 1 <= given <= VERSION_MAX and given == int(given) else None
