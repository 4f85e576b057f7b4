"""Receives the tokens of one task."""

import asyncio
import re
import time
from typing import Any
from urllib.parse import urlsplit

_TOKEN = re.compile(rb"<([0-9.]+)>")


class Reader:
    def __init__(self, tokens: int) -> None:
        self.delays: list[float] = []
        self._tokens, self._latest = tokens, 0.0

    @property
    def is_complete(self) -> bool:
        return len(self.delays) == self._tokens

    def add(self, text: bytes) -> None:
        now = time.monotonic()
        for emitted in map(float, _TOKEN.findall(text)):
            assert emitted >= self._latest, "the tokens are out of order"
            self._latest = emitted
            self.delays.append(now - emitted)

    async def get(self, url: str) -> None:
        """Takes the tokens from a response. It parses no events, to leave the cores to the system as remote browsers would."""
        parts, loop = urlsplit(url), asyncio.get_running_loop()
        response = _Response(self, loop.create_future())
        transport, _ = await loop.create_connection(lambda: response, parts.hostname or "", parts.port or 80)
        try:
            # HTTP/1.0 has no chunk headers, which could split a token.
            transport.write(f"GET {url.partition(parts.netloc)[2]} HTTP/1.0\r\nHost: {parts.netloc}\r\n\r\n".encode())
            await response.ended
        finally:
            transport.abort()
        assert self.is_complete, f"{url} has ended after {len(self.delays)} tokens: {response.last[-300:]!r}"


class _Response(asyncio.BufferedProtocol):
    _buffer = memoryview(bytearray(256 << 10))

    def __init__(self, reader: Reader, ended: asyncio.Future[None]) -> None:
        self.ended, self.last = ended, b""
        self._reader, self._rest = reader, b""

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self.last = self._rest + self._buffer[:nbytes]
        self._reader.add(self.last)
        self._rest = self.last[max(self.last.rfind(b">") + 1, len(self.last) - 32) :]
        if self._reader.is_complete:
            self.connection_lost(None)

    def connection_lost(self, error: Any) -> None:
        if not self.ended.done():
            self.ended.set_result(None)
