"""A crawler that is polite to each host however many workers there are: two requests at a time, twenty a second, each page once.

It crawls three small sites that it serves itself.
"""

import asyncio
import re
from urllib.parse import urljoin, urlsplit
from urllib.request import ProxyHandler, build_opener

from danube_tasks import Client, Context, Options, worker
from danube_tasks.testing import local_broker

PAGES = 30


def politely(url: str) -> Options:
    return {"key": urlsplit(url).netloc, "concurrency": 2, "rate": "20/s", "dedup": url}


def fetch(url: str) -> str:
    with build_opener(ProxyHandler({})).open(url, timeout=10) as page:
        return page.read().decode()


@worker("crawl", concurrency=32)
async def crawl(ctx: Context) -> None:
    page = await asyncio.to_thread(fetch, ctx.data)
    links = [urljoin(ctx.data, link) for link in re.findall(r'href="(.*?)"', page)]
    await asyncio.gather(*(ctx.submit("crawl", link, **politely(link)) for link in links))


class Site:
    """Pages that link to one another, and what the site has seen of its visitors."""

    def __init__(self) -> None:
        self.requests = self.visitors = self.most = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        page = int((await reader.readuntil(b"\r\n\r\n")).split()[1][1:])
        self.requests, self.visitors, self.most = self.requests + 1, self.visitors + 1, max(self.most, self.visitors + 1)
        await asyncio.sleep(0.05)
        self.visitors -= 1
        links = "".join(f'<a href="/{(4 * page + step) % PAGES}">' for step in range(1, 5))
        writer.write(f"HTTP/1.0 200 OK\r\n\r\n{links}".encode())
        writer.close()


async def main() -> None:
    sites = [Site() for _ in range(3)]
    async with local_broker() as broker, Client(broker.url) as client, client.working(crawl):
        for site in sites:
            server = await asyncio.start_server(site.serve, "127.0.0.1")
            url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/0"
            await client.submit("crawl", url, root="crawl-1", **politely(url))
        while await client.tasks("crawl"):
            await asyncio.sleep(0.1)
    for site in sites:
        print(f"{site.requests} requests for {PAGES} pages, at most {site.most} at a time")


asyncio.run(main())
