"""Reads and writes the plain DATA frames of HTTP/2, for which `h2` needs longer than a broker for a whole request."""

import struct
from collections.abc import Callable

HEADER_LEN = 9
# The first field has both the length and the type.
_HEADER = struct.Struct(">IBI")
_WINDOW_UPDATE = 8


def data_header(stream: int, length: int) -> bytes:
    return _HEADER.pack(length << 8, 0, stream)


def window_update(stream: int, increment: int) -> bytes:
    return _HEADER.pack(4 << 8 | _WINDOW_UPDATE, 0, stream) + increment.to_bytes(4)


class FrameSplitter:
    """Offers each whole DATA frame without flags to `on_data`. What that declines, and all other bytes, go to `on_other`."""

    def __init__(self, on_data: Callable[[int, bytes], bool], on_other: Callable[[bytes], None]) -> None:
        self._on_data = on_data
        self._on_other = on_other
        self._partial_header = b""
        # The bytes that are missing of a frame whose beginning has gone to `on_other`.
        self._missing = 0

    def feed(self, data: bytes) -> None:
        if self._partial_header:
            data, self._partial_header = self._partial_header + data, b""
        # The bytes from `passed` to `at` have yet to go to `on_other`.
        passed, at, size = 0, self._missing, len(data)
        while at + HEADER_LEN <= size:
            length_and_type, flags, stream = _HEADER.unpack_from(data, at)
            end = at + HEADER_LEN + (length_and_type >> 8)
            if not (length_and_type & 0xFF or flags) and end <= size:
                if passed < at:
                    self._on_other(data[passed:at])
                passed = end if self._on_data(stream, data[at + HEADER_LEN : end]) else at
            at = end
        self._missing = max(0, at - size)
        if at < size:
            self._partial_header = data[at:]
        if passed < min(at, size):
            self._on_other(data[passed:at])
