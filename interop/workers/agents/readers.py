"""Follow a task's output to its end. They reconnect when they must, and now and then by choice."""

import asyncio
import json
import random
from collections.abc import AsyncGenerator
from contextlib import aclosing, closing, suppress
from urllib.parse import quote

from brokers import host_port
from danube_tasks import Client

from .checks import Event

RECONNECT_CHANCE = 0.1
RECONNECT_DELAY_S = 0.2


async def read_with_client(client: Client, task: str, events: list[Event], dice: random.Random) -> None:
    after = None
    while True:
        async for event in client.output(task, after=after):
            after = event.id
            events.append(Event(event.kind, event.part, "".join(event.data) or event.state))
            if dice.random() < RECONNECT_CHANCE:
                break
        else:
            return


async def read_as_browser(addresses: list[str], task: str, events: list[Event], dice: random.Random) -> None:
    """Connects to any broker, as behind a load balancer."""
    after = ""
    while True:
        with suppress(ConnectionError):
            async with aclosing(_server_sent_events(dice.choice(addresses), task, after)) as stream:
                async for fields in stream:
                    kind, data = fields.get("event", "chunks"), json.loads(fields["data"])
                    if kind == "error":
                        assert data["error"]["kind"] in ("retry", "exhausted"), f"the output of {task} has failed: {data}"
                        break
                    after = fields["id"]
                    events.append(Event(kind, data.get("part", ""), "".join(data.get("chunks", [])) or data.get("state", "")))
                    if kind == "end":
                        return
                    if dice.random() < RECONNECT_CHANCE:
                        break
        await asyncio.sleep(RECONNECT_DELAY_S)


async def _server_sent_events(address: str, task: str, after: str) -> AsyncGenerator[dict[str, str], None]:
    reader, writer = await asyncio.open_connection(*host_port(address))
    with closing(writer):
        resume = f"Last-Event-ID: {after}\r\n" if after else ""
        # A response to HTTP/1.0 is not chunked.
        writer.write(f"GET /v1/tasks{quote(task, safe='/@')}:output HTTP/1.0\r\nHost: {address}\r\n{resume}\r\n".encode())
        status = await reader.readline()
        if not status or b" 503 " in status:
            return
        assert b" 200 " in status, f"the output of {task} after {after!r} has failed: {status + await reader.read()!r}"
        fields: dict[str, str] = {}
        async for line in reader:
            if line.strip():
                name, _, value = line.decode().partition(":")
                fields[name] = value.strip()
            else:
                if "data" in fields:
                    yield fields
                fields = {}
