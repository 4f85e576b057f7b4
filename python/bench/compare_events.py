"""Measures events per second through the asyncio clients of Danube, NATS JetStream and Redis Streams, by turns.

`cargo xtask compare events` installs what it needs and runs it. DANUBE_BIN names an optimised binary.

Each client is used as its guide shows. An event is a JSON object of about 200 bytes, which every reader decodes and checks. All
servers confirm a write before its fsync. A turn has a new topic, and a reader's time includes subscribing. The first turn is not
counted, and the systems take turns in going first.

NATS's plain ack does not wait for the server, so it is compared with `auto_ack`, whose acks are confirmed in batches. NATS's
handler is a callback without a lease or a limit on concurrency. Danube's is a worker, whose time includes its last ack.
"""

import argparse
import asyncio
import statistics
import time
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from functools import partial

import servers
from brokers import TIMEOUT_S
from events import with_danube, with_nats, with_redis
from events.system import WINDOW, Topic
from samples import DANUBE, record

TABLE = "Python events"

OpenTopic = Callable[[str], AbstractAsyncContextManager[Topic]]


async def rate(count: int, work: Awaitable[object]) -> float:
    began = time.perf_counter()
    async with asyncio.timeout(TIMEOUT_S):
        await work
    return count / (time.perf_counter() - began)


async def publish(topic: Topic, count: int) -> None:
    for _ in range(count):
        await topic.publish()


async def turn(open_topic: OpenTopic, name: str, events: int) -> dict[str, float]:
    """Returns the rate of each workload that a system has. A tenth of the events are published one at a time."""
    singles = events // 10
    per_lane = (events - singles) // WINDOW
    async with open_topic(name) as topic:
        await topic.publish()
        rates = {"publish, one at a time": await rate(singles, publish(topic, singles))}
        lanes = asyncio.gather(*(publish(topic, per_lane) for _ in range(WINDOW)))
        rates[f"publish, {WINDOW} in flight"] = await rate(per_lane * WINDOW, lanes)
        published = 1 + singles + per_lane * WINDOW
        readers = {
            "loop, each ack confirmed": topic.confirmed_loop,
            "loop, acks not awaited": topic.unconfirmed_loop,
            "handler": topic.handler,
        }
        for workload, read in readers.items():
            if read:
                rates[workload] = await rate(published, read(published))
    return rates


def compare(systems: dict[str, OpenTopic], rounds: int, events: int) -> None:
    figures: dict[str, dict[str, list[float]]] = {}
    for open_topic in systems.values():
        asyncio.run(turn(open_topic, "warm", min(events, 1_000)))
    names = list(systems)
    for round_index in range(rounds):
        for name in names:
            for workload, value in asyncio.run(turn(systems[name], f"events{round_index}", events)).items():
                figures.setdefault(workload, {}).setdefault(name, []).append(value)
                record(TABLE, f"Python: {workload}", name, value)
        names.append(names.pop(0))
    for workload, rates in figures.items():
        medians = {name: statistics.median(values) for name, values in rates.items()}
        summary = "  ".join(f"{name} {median:7,.0f}/s" for name, median in medians.items())
        print(f"{workload:25}  {medians[DANUBE] / medians['NATS']:.2f} of NATS  {summary}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--events", type=int, default=20_000, help="the events of one turn")
    options = parser.parse_args()
    if options.rounds < 1 or options.events < 2 * WINDOW:
        parser.error(f"give at least one round and {2 * WINDOW} events")
    with servers.danube_brokers(1) as [broker], servers.nats(1, "2m") as nats, servers.redis("everysec") as redis:
        systems: dict[str, OpenTopic] = {
            DANUBE: partial(with_danube.open_topic, broker),
            "NATS": partial(with_nats.open_topic, nats.urls[0]),
            "Redis": partial(with_redis.open_topic, redis.urls[0]),
        }
        compare(systems, options.rounds, options.events)


if __name__ == "__main__":
    main()
