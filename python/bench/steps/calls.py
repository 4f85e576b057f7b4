"""JSON over HTTP. It also starts the tasks of a peer that has no queue, as an application's web server would."""

import asyncio
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any

from aiohttp import ClientSession, ClientTimeout, TCPConnector, web

from .processes import HOST, free_port, listening, python
from .work import Job

Handlers = dict[str, Callable[[Any], Awaitable[Any]]]


def session() -> ClientSession:
    return ClientSession(connector=TCPConnector(limit=0), timeout=ClientTimeout(), headers={"Accept": "application/json"})


async def post(http: ClientSession, url: str, body: Any) -> Any:
    async with http.post(url, json=body) as response:
        if not response.ok:
            raise RuntimeError(f"{url} answered {response.status}: {await response.text()}")
        return await response.json() if await response.read() else None


class Application:
    """The client of a worker that runs `serve`."""

    def __init__(self, http: ClientSession, port: int) -> None:
        self.http, self._port = http, port

    async def call(self, name: str, body: Any) -> Any:
        return await post(self.http, f"http://{HOST}:{self._port}/{name}", body)

    async def start(self, job: Job) -> str:
        stream = uuid.uuid4().hex
        await self.create(stream)
        await self.call("start", {"stream": stream, "job": job})
        return stream

    async def create(self, stream: str) -> None:
        """Makes a stream that a reader can follow, if the peer needs that."""

    async def finish(self, stream: str) -> None:
        await self.call("finish", stream)


@asynccontextmanager
async def application(module: str, url: str) -> AsyncIterator[tuple[ClientSession, int]]:
    port = free_port()
    with python(module, str(port), url):
        await listening(port)
        async with session() as http:
            yield http, port


def in_background(produce: Callable[[str, Job], Coroutine[Any, Any, None]]) -> Handlers:
    """Returns the handlers for `Application.start` and `Application.finish`."""
    running: dict[str, asyncio.Task[None]] = {}

    async def start(body: Any) -> None:
        running[body["stream"]] = asyncio.create_task(produce(body["stream"], body["job"]))

    return {"start": start, "finish": running.pop}


async def serve(port: int, handlers: Handlers) -> None:
    async def handle(request: web.BaseRequest) -> web.Response:
        try:
            return web.json_response(await handlers[request.path[1:]](await request.json()))
        except Exception as error:
            return web.Response(status=500, text=repr(error))

    runner = web.ServerRunner(web.Server(handle, access_log=None))
    await runner.setup()
    await web.TCPSite(runner, HOST, port, backlog=4096).start()
    await asyncio.Event().wait()
