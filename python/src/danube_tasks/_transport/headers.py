"""HPACK coding that avoids repeated work, because nearly all calls have the same headers."""

from functools import lru_cache
from typing import Any

from hpack.hpack import Decoder, Encoder, encode_integer

CACHED_BLOCKS_MAX = 64
# RFC 7541, 6.1: each of these bytes is a whole field that refers to a table entry.
_INDEXED_FIELDS = bytes(range(0x81, 0xFF))


class LiteralEncoder(Encoder):
    """Encodes headers without compression. The default encoder is slow, and may write the token to the debug log."""

    def encode(self, headers: Any, huffman: bool = True) -> bytes:
        return _header_block(tuple(headers))


@lru_cache(maxsize=CACHED_BLOCKS_MAX)
def _header_block(headers: tuple[tuple[bytes, bytes], ...]) -> bytes:
    # RFC 7541: a dynamic table of size 0 (6.3), then never-indexed literals (6.2.3).
    block = bytearray(b"\x20")
    for name, value in headers:
        block += b"\x10" + encode_integer(len(name), 7) + name + encode_integer(len(value), 7) + value
    return bytes(block)


class CachingDecoder(Decoder):
    """Caches blocks that only refer to the header table, until another block may have changed the table."""

    def __init__(self) -> None:
        super().__init__()
        self._cached = lru_cache(maxsize=CACHED_BLOCKS_MAX)(super().decode)

    def decode(self, data: bytes, raw: bool = False) -> Any:
        if data.strip(_INDEXED_FIELDS):
            self._cached.cache_clear()
            return super().decode(data, raw)
        return list(self._cached(bytes(data), raw))
