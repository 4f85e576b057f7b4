"""Collects the chunks that a delivery emits, and cuts them into records. It does no I/O and reads no clock."""

import json
from dataclasses import dataclass, field
from json.encoder import encode_basestring_ascii
from typing import Any, NoReturn

from .._step_errors import OutputTooLarge
from .._values.conversion import to_json
from .._values.surrogates import rejoin

RECORD_LEN_MAX = 256 << 10
# The broker's limits on the whole output of a task.
OUTPUT_LEN_MAX = 64 << 20
OUTPUT_RECORDS_MAX = 100_000
# With this many bytes buffered, `emit` waits.
BUFFER_LEN_MAX = 1 << 20
# The least time between two records, unless a flush forces one, in seconds.
INTERVAL_S = 0.05
# The overhead in bytes charged for each buffered chunk and record, so that the buffer's size limit also bounds their number.
_CHUNK_COST = 8
_RECORD_COST = 512
# The maximum framing overhead, in bytes, that the broker counts for each output chunk and each output record.
_CHUNK_FRAMING = 4
_RECORD_FRAMING = 9

Emitter = str | None
"""The step that emitted an output chunk, such as `fetch#2`, or None for code outside any step."""


@dataclass(slots=True)
class OutputRecord:
    part: str
    begin: bool
    chunks: list[str] = field(default_factory=list)
    emitters: set[Emitter] = field(default_factory=set)
    size: int = 0


def encode_chunk(chunk: Any) -> str:
    """Encodes an output chunk as strict JSON, which browsers can parse. The text is ASCII, so `len` gives its size in bytes."""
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
        self._records: list[OutputRecord] = []
        # For each named output part, the buffered record to which its next chunk is appended.
        self._open: dict[str, OutputRecord] = {}
        # The named output parts that this delivery has begun. Each maps to a step if only that step has emitted to it, else to
        # None.
        self._begun: dict[str, Emitter] = {}
        # For each output part whose last chunk ended in the first half of a surrogate pair: that half, kept for the next chunk.
        self._halves: dict[str, str] = {}
        # The bytes and records left within the task's output limits. The broker also counts the output of earlier deliveries.
        self._len_left, self._records_left = OUTPUT_LEN_MAX, OUTPUT_RECORDS_MAX

    def add(self, part: str, chunk: str, emitter: Emitter) -> bool:
        """Buffers a chunk. Returns False if it would exceed the task's output limits.

        The first record of each output part replaces what earlier deliveries have emitted to that part.
        """
        half = self._halves.pop(part, "")
        if not half and not chunk.startswith("\\ud", -7):
            return self._append(part, chunk, emitter)
        if not chunk.startswith('"'):
            return (not half or self._append_text(part, half, emitter)) and self._append(part, chunk, emitter)
        texts, half = rejoin(half, json.loads(chunk))
        if half:
            self._halves[part] = half
        return all(self._append_text(part, text, emitter) for text in texts)

    def release_halves(self) -> None:
        """Buffers the lone high surrogates that were held back in case a later chunk completed their pair."""
        for part, half in self._halves.items():
            self._append_text(part, half, None)
        self._halves.clear()

    def _append_text(self, part: str, text: str, emitter: Emitter) -> bool:
        chunk = encode_basestring_ascii(text)
        if len(chunk) > RECORD_LEN_MAX:
            # The half of a surrogate pair that was carried over from the previous chunk has made this one too long, so it is
            # split.
            return self._append_text(part, text[0], emitter) and self._append_text(part, text[1:], emitter)
        return self._append(part, chunk, emitter)

    def _append(self, part: str, chunk: str, emitter: Emitter) -> bool:
        size, stored_len = len(chunk) + _CHUNK_COST, len(chunk) + _CHUNK_FRAMING
        record = self._open.get(part)
        if record is None or record.size + size > RECORD_LEN_MAX:
            stored_len += len(part.encode()) + _RECORD_FRAMING
            if stored_len > self._len_left or not self._records_left:
                return False
            record = self._open[part] = OutputRecord(part, part not in self._begun)
            self._records.append(record)
            self._records_left -= 1
            self.size += _RECORD_COST
        elif stored_len > self._len_left:
            return False
        if self._begun.setdefault(part, emitter) != emitter:
            self._begun[part] = None
        record.chunks.append(chunk)
        record.emitters.add(emitter)
        record.size += size
        self.size += size
        self._len_left -= stored_len
        return True

    def restart(self, step: str) -> None:
        """Restarts the output parts that only `step` has written to, so that its next chunks replace their content."""
        for part in [part for part, emitter in self._begun.items() if emitter == step]:
            del self._begun[part]
            self._open.pop(part, None)
            self._halves.pop(part, None)

    def take(self) -> list[OutputRecord]:
        """Empties the buffer."""
        records, self._records, self._open, self.size = self._records, [], {}, 0
        return records
