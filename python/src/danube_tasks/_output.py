"""Collects the chunks that a delivery emits, and cuts them into records. It does no I/O and reads no clock."""

import json
from json.encoder import encode_basestring_ascii
from typing import Any, NamedTuple, NoReturn

from ._step_errors import OutputTooLarge
from ._values import to_json

RECORD_LEN_MAX = 256 << 10
# With this many bytes buffered, `emit` waits.
BUFFER_LEN_MAX = 1 << 20
# The least time between two records, unless a flush forces one, in seconds.
INTERVAL_S = 0.05
# What a chunk and a part count beyond their text, so that the buffer also bounds their number.
_CHUNK_COST = 8
_PART_COST = 512


class OutputRecord(NamedTuple):
    part: str
    begin: bool
    chunks: list[str]


def encode_chunk(chunk: Any) -> str:
    """Returns JSON text that a browser can read. It is ASCII, so its length is its size."""
    text = encode_basestring_ascii(chunk) if type(chunk) is str else to_json(chunk).decode()
    if len(text) > RECORD_LEN_MAX:
        raise OutputTooLarge(f"a chunk has {len(text)} bytes as JSON, and at most {RECORD_LEN_MAX} are allowed; split it")
    if not isinstance(chunk, str) and ("NaN" in text or "Infinity" in text):
        json.loads(text, parse_constant=_refuse_constant)
    return text


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"a chunk cannot contain {name}, which JSON does not have")


class OutputBuffer:
    def __init__(self) -> None:
        self.size = 0
        self._parts: dict[str, list[str]] = {}
        self._begun: set[str] = set()

    def add(self, part: str, chunk: str) -> None:
        if part not in self._parts:
            self._parts[part] = []
            self.size += _PART_COST
        self._parts[part].append(chunk)
        self.size += len(chunk) + _CHUNK_COST

    def take(self) -> list[OutputRecord]:
        """Empties the buffer. The first record of each part replaces what earlier deliveries have emitted of it."""
        records: list[OutputRecord] = []
        for part, chunks in self._parts.items():
            if self.size <= RECORD_LEN_MAX:
                records.append(OutputRecord(part, part not in self._begun, chunks))
                self._begun.add(part)
                continue
            room = 0
            for chunk in chunks:
                if len(chunk) + _CHUNK_COST > room:
                    records.append(OutputRecord(part, part not in self._begun, []))
                    self._begun.add(part)
                    room = RECORD_LEN_MAX
                records[-1].chunks.append(chunk)
                room -= len(chunk) + _CHUNK_COST
        self._parts, self.size = {}, 0
        return records
