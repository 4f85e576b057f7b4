"""Ends the leases of a dead worker early, so that those of live workers can be long enough for a busy machine.

The broker sees an ordinary expiry. A lease that is missed here, as when its delivery was under way, lasts `LEASE_S`.
"""

import asyncio
import json
import urllib.request
from pathlib import Path

from danube_tasks import Client
from danube_tasks._transport.io import on_io

#: The broker keeps the leases of a disconnected Python worker for no longer anyway.
LEASE_S = 15
#: The broker gets this long to notice the closed connections. Until then, it could deliver to the dead worker again.
NOTICE_S = 1
_EXTEND = "/danube.ConsumerService/ExtendVisibility"


async def expire_disconnected(client: Client, queue: str, timeout_s: float) -> None:
    """Ends the leases of dead Python workers. The broker refuses this call for a lease of any other worker."""
    for task in await client.tasks(queue, state="running"):
        partition, _, offset = task.id.rpartition("@")
        message = {"topic_name": partition, "topic_offset": int(offset)}
        call = client._backend().cluster.call(_EXTEND, msg_id=message, subscription_name="workers", extension_ms=1)
        await on_io(call, timeout_s)


async def expire_pulled(http_url: str, receipts: Path, timeout_s: float) -> None:
    """Ends the leases that `handlers/receipts.js` has noted for a TypeScript worker. The broker ignores the settled ones."""
    if not receipts.exists():
        return
    complete_lines = receipts.read_text().split("\n")[:-1]
    if not complete_lines:
        return
    body = json.dumps({"extend": [{"receipt": receipt, "lease_ms": 1} for receipt in complete_lines]})
    request = urllib.request.Request(f"{http_url}/v1/settle", body.encode(), {"Content-Type": "application/json"})
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    response = await asyncio.to_thread(opener.open, request, timeout=timeout_s)
    response.close()
