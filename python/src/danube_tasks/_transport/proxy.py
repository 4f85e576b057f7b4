"""What the client knows about a reverse proxy in front of a broker."""

import math
import time
from collections.abc import Awaitable, Callable, Mapping

from .._errors import DanubeError, Refused, with_code
from .io import log

# Bytes of payloads after which another frame begins.
FRAME_LEN = 1 << 20
# How long a measurement of the proxy's request size limit stays valid, in seconds. The proxy may be reconfigured.
_VALID_S = 30.0
_NGINX_DEFAULT_LEN = 1 << 20
_UNLIMITED_LEN = 1 << 40
_PRECISION_LEN = 1 << 10
# The bytes that a new stream may have to send before its first message.
_OPENING_LEN = 16 << 10


class Doubtful(Refused):
    """A refusal that may have come from a proxy or another service, and not from the broker."""


def believed(error: DanubeError) -> DanubeError:
    return with_code(Refused(str(error), reason=error.reason), error._code) if isinstance(error, Doubtful) else error


def printable(value: bytes, limit: int = 60) -> str:
    return "".join(chr(byte) if 32 <= byte < 127 else "?" for byte in value[:limit])


def proxy_name(headers: Mapping[bytes, bytes]) -> str:
    """Returns a proxy's name from the `server` or `via` header of a response, if any. A broker sends neither header."""
    return printable(headers.get(b"server") or headers.get(b"via", b""))


class BodyLimit:
    """The number of bytes that a proxy accepts in one request. A whole stream is one request."""

    def __init__(self) -> None:
        self.size: float = math.inf
        self.frame_len = FRAME_LEN
        self._proxy = ""
        self._valid_until = -math.inf

    @property
    def is_current(self) -> bool:
        return time.monotonic() < self._valid_until

    def expire(self) -> None:
        self._valid_until = -math.inf

    def refusal(self, size: int) -> str:
        """Returns an error message if `size` bytes cannot fit within the proxy's request size limit, or else an empty string."""
        if size <= self.size - min(_OPENING_LEN, self.size / 8) or not self.is_current:
            return ""
        return (
            f"{size} bytes are too large for the proxy {self._proxy}, which accepts {self.size} bytes in a request; "
            "send a reference to the data, or raise the proxy's limit (client_max_body_size in nginx)"
        )

    async def measure(self, proxy: str, accepts: Callable[[int], Awaitable[bool]]) -> None:
        size = math.inf if await accepts(_UNLIMITED_LEN) else await _largest(accepts)
        if size < self.size:
            log.warning(
                "the proxy %s accepts %d bytes in a request, so the client reconnects whenever it has sent that much; "
                "to avoid that, remove the limit (client_max_body_size 0 in nginx)",
                proxy,
                size,
            )
        self.size, self._proxy, self._valid_until = size, proxy, time.monotonic() + _VALID_S
        self.frame_len = int(min(FRAME_LEN, size / 4))


async def _largest(accepts: Callable[[int], Awaitable[bool]]) -> int:
    accepted, refused = 0, _UNLIMITED_LEN
    size = _NGINX_DEFAULT_LEN
    while refused - accepted > _PRECISION_LEN:
        if await accepts(size):
            accepted = size
        else:
            refused = size
        if accepted == _NGINX_DEFAULT_LEN:
            size = accepted + _PRECISION_LEN
        else:
            size = min(2 * size, (accepted + refused) // 2)
    return accepted
