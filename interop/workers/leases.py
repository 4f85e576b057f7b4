"""Ends the leases of a dead worker early, so that those of live workers can be long enough for a busy machine.

The broker sees an ordinary expiry.
"""

import asyncio
import json
import re
import urllib.request
from contextlib import AsyncExitStack, closing, suppress
from urllib.parse import urlsplit

from danube_tasks import Client
from danube_tasks._transport.io import on_io

#: Longer than any scenario, so that no lease of a live worker expires.
LEASE_S = 600
#: The broker gets this long to notice a Python worker's death. If it takes longer, it ends the leases itself after 15 s.
NOTICE_S = 1
_RECEIPT = re.compile(rb'"receipt":"([^"]+)"')
_RECEIPT_LEN_MAX = 256
_CHUNK_LEN = 1 << 16
_EXTEND = "/danube.ConsumerService/ExtendVisibility"


async def expire_disconnected(client: Client, queue: str, timeout_s: float) -> None:
    """Ends the leases of dead Python workers. The broker refuses this call for a lease of any other worker."""
    for task in await client.tasks(queue, state="running"):
        partition, _, offset = task.id.rpartition("@")
        message = {"topic_name": partition, "topic_offset": int(offset)}
        call = client._backend().cluster.call(_EXTEND, msg_id=message, subscription_name="workers", extension_ms=1)
        await on_io(call, timeout_s)


class ReceiptRelay:
    """Forwards one TypeScript worker's connections to the broker, and notes the receipts in the responses.

    Unlike the worker, it also sees a response that is under way when the worker dies.
    """

    def __init__(self, http_url: str) -> None:
        self._http_url = http_url
        self._receipts: set[str] = set()
        self._connections: set[asyncio.Task[None]] = set()

    async def start(self, stack: AsyncExitStack) -> str:
        """Returns the URL for the worker."""
        server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        stack.callback(self._close, server)
        return f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"

    async def expire(self, timeout_s: float) -> None:
        """Ends the leases of the worker, which must have died. The broker ignores the settled ones."""
        # Until the broker has closed the connections, it could deliver to the dead worker again.
        while self._connections:
            await asyncio.wait(self._connections)
        if not self._receipts:
            return
        body = json.dumps({"extend": [{"receipt": receipt, "lease_ms": 1} for receipt in self._receipts]})
        request = urllib.request.Request(f"{self._http_url}/v1/settle", body.encode(), {"Content-Type": "application/json"})
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        response = await asyncio.to_thread(opener.open, request, timeout=timeout_s)
        response.close()

    def _close(self, server: asyncio.Server) -> None:
        server.close()
        for connection in self._connections:
            connection.cancel()

    def _accept(self, from_worker: asyncio.StreamReader, to_worker: asyncio.StreamWriter) -> None:
        connection = asyncio.create_task(self._forward(from_worker, to_worker))
        self._connections.add(connection)
        connection.add_done_callback(self._connections.discard)

    async def _forward(self, from_worker: asyncio.StreamReader, to_worker: asyncio.StreamWriter) -> None:
        address = urlsplit(self._http_url)
        with closing(to_worker), suppress(OSError):
            from_broker, to_broker = await asyncio.open_connection(address.hostname, address.port)
            requests = asyncio.create_task(_forward_requests(from_worker, to_broker))
            try:
                await self._forward_responses(from_broker, to_worker)
            finally:
                requests.cancel()
                to_broker.close()

    async def _forward_responses(self, from_broker: asyncio.StreamReader, to_worker: asyncio.StreamWriter) -> None:
        recent = b""
        while chunk := await from_broker.read(_CHUNK_LEN):
            recent = recent[-_RECEIPT_LEN_MAX:] + chunk
            self._receipts.update(receipt.decode() for receipt in _RECEIPT.findall(recent))
            if not to_worker.is_closing():
                to_worker.write(chunk)


async def _forward_requests(from_worker: asyncio.StreamReader, to_broker: asyncio.StreamWriter) -> None:
    with suppress(OSError):
        while chunk := await from_worker.read(_CHUNK_LEN):
            to_broker.write(chunk)
    with suppress(OSError):
        to_broker.write_eof()
