"""Reason codes behind a broker that forwards the request. `test_cluster` runs this on its cluster."""

import asyncio
import json
from contextlib import closing
from http.client import HTTPConnection
from typing import Any
from urllib.parse import urlsplit

import grpc
from support import JOBS, PATIENCE_S, Case, soon
from test_official import Official


def publish_over_http(url: str, text: str) -> Any:
    with closing(HTTPConnection(urlsplit(url).netloc, timeout=PATIENCE_S)) as connection:
        connection.request("POST", f"/v1/topics{JOBS}:batch", json.dumps({"messages": [{"text": text}]}))
        return json.load(connection.getresponse())["results"][0]


async def check_forwarded_reasons(case: Case) -> None:
    """`case.broker` must not own the queue. Only the owner checks the queue's own size limit."""
    await case.broker.ctl("topics", "configure", JOBS, "--limit", "max_message_size=400")
    async with asyncio.timeout(PATIENCE_S):
        while "error" not in (result := publish_over_http(case.broker.console_url, "x" * 500)):
            await asyncio.sleep(0.05)
    with case.assertRaises(grpc.aio.AioRpcError) as raised:
        await soon(Official(case).send(bytes(500)))
    reasons = [result["error"].get("reason"), raised.exception.trailing_metadata().get("x-danube-reason")]
    case.assertEqual(reasons, ["message_too_large"] * 2, (result, raised.exception))
