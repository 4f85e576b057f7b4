"""The reference server of Durable Streams, which syncs each append to a file. Its makers do not offer it for production."""

import asyncio
import sys
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

from aiohttp import ClientSession

from .calls import Application, application, in_background, post, serve, session
from .processes import HOST, Missing, free_port, listening, process, program
from .reader import Reader
from .work import Job, batched


async def main(port: int, url: str) -> None:
    async with session() as http:

        async def produce(stream: str, job: Job) -> None:
            await batched(job, partial(post, http, f"{url}/{stream}"))

        await serve(port, in_background(produce))


class DurableStreams(Application):
    def __init__(self, http: ClientSession, port: int, url: str) -> None:
        super().__init__(http, port)
        self._url = url

    async def create(self, stream: str) -> None:
        async with self.http.put(f"{self._url}/{stream}", headers={"Content-Type": "application/json"}) as response:
            response.raise_for_status()

    async def read(self, stream: str, reader: Reader, is_live: bool) -> None:
        await reader.get(f"{self._url}/{stream}?offset=-1{'&live=sse' if is_live else ''}")


@asynccontextmanager
async def running(node_modules: Path) -> AsyncIterator[DurableStreams]:
    package, port = node_modules.absolute() / "@durable-streams/server", free_port()
    if not package.is_dir():
        raise Missing(f"there is no {package}")
    script, url = Path(__file__).with_name("durable_streams.mjs"), f"http://{HOST}:{port}"
    with tempfile.TemporaryDirectory() as home, process(program("node"), str(script), str(package), home, str(port)):
        await listening(port)
        async with application(__name__, url) as (http, worker):
            yield DurableStreams(http, worker, url)


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1]), sys.argv[2]))
