"""Measures a lookup among ten names and among a million, on two brokers by turns. It needs an optimised broker."""

import argparse
import asyncio
import json
import random
import re
import time
from contextlib import closing
from statistics import median
from typing import NamedTuple

import grpc
from brokers import TIMEOUT_S, Broker, host_port
from danube_tasks._wire import messages_of
from usage import cpu_seconds, resident_mib

QUEUE = "/default/orders"
FEW = 10
CONNECTIONS = 128
PIPELINED = 50
LOOKUPS = 500
#: The first only finds the id. The second also reads the task, as `client.get` does.
METHODS = ("ResolveTask", "ListTasks")


class Cost(NamedTuple):
    """Of one lookup, in microseconds."""

    elapsed: float
    broker_cpu: float


def name_of(number: int) -> str:
    return f"order-{number:010}"


def start_request(broker: Broker, number: int) -> bytes:
    body = json.dumps({"task_name": name_of(number), "message": {"text": "{}"}, "request_id": f"{number:032x}"})
    return f"POST /v1/topics{QUEUE}:start HTTP/1.1\r\nHost: {broker.http}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()


async def fill(broker: Broker, names: int) -> None:
    """Pipelines HTTP requests, because a client library would take most of the time."""

    async def start_tasks(numbers: range) -> None:
        reader, writer = await asyncio.open_connection(*host_port(broker.http))
        with closing(writer):
            for first in range(0, len(numbers), PIPELINED):
                batch = numbers[first : first + PIPELINED]
                writer.writelines(start_request(broker, number) for number in batch)
                for _ in batch:
                    head = await reader.readuntil(b"\r\n\r\n")
                    body = await reader.readexactly(int(re.findall(rb"content-length: (\d+)", head)[0]))
                    assert json.loads(body).get("is_new"), body

    await asyncio.gather(*(start_tasks(range(first, names, CONNECTIONS)) for first in range(CONNECTIONS)))


def look_up(broker: Broker, names: int, method: str, count: int) -> Cost:
    path = f"/danube.task.v1.Tasks/{method}"
    request, _ = messages_of(path)
    requests = [request(task=f"{QUEUE}@name:{name_of(random.randrange(names))}").SerializeToString() for _ in range(count)]
    with grpc.insecure_channel(broker.grpc, [("grpc.enable_http_proxy", 0)]) as channel:
        call = channel.unary_unary(path)
        cpu_before = cpu_seconds(broker)
        times = []
        for encoded in requests:
            began = time.perf_counter()
            response = call(encoded, TIMEOUT_S)
            times.append(time.perf_counter() - began)
            assert QUEUE.encode() in response, response
        return Cost(1e6 * median(times), 1e6 * (cpu_seconds(broker) - cpu_before) / count)


def compare(sizes: dict[Broker, int], method: str, rounds: int) -> str:
    """Returns the medians, and the median of the rounds' ratios."""
    costs: dict[Broker, list[Cost]] = {broker: [] for broker in sizes}
    for number in range(rounds):
        for broker in sizes if number % 2 else reversed(sizes):
            costs[broker].append(look_up(broker, sizes[broker], method, LOOKUPS))
    cells = []
    for field in Cost._fields:
        few, many = ([getattr(cost, field) for cost in costs[broker]] for broker in sizes)
        ratio = median(large / small for small, large in zip(few, many, strict=True))
        cells += [f"{median(few):.0f}", f"{median(many):.0f}", f"{ratio:.2f}"]
    return " | ".join(cells)


def main(names: int, rounds: int) -> None:
    with Broker() as small, Broker() as large:
        sizes = {small: FEW, large: names}
        for broker, size in sizes.items():
            broker.ctl("topics", "create", QUEUE, "--intent=task_queue")
            broker.ctl("topics", "create-subscription", QUEUE, "--subscription=workers")
            began = time.monotonic()
            asyncio.run(fill(broker, size))
            print(f"{size} names: started in {time.monotonic() - began:.1f} s, {resident_mib(broker):.0f} MiB", flush=True)
        print(f"\n| Call | {FEW} names, µs | {names} | Ratio | {FEW} names, broker's CPU µs | {names} | Ratio |")
        print("|" + 7 * "---|")
        for method in METHODS:
            print(f"| {method} | {compare(sizes, method, rounds)} |", flush=True)
        print()
        for broker, size in sizes.items():
            began = time.monotonic()
            broker.restart()
            look_up(broker, size, "ListTasks", 1)
            print(f"{size} names: {time.monotonic() - began:.2f} s from kill -9 to a lookup, then {resident_mib(broker):.0f} MiB")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--names", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=10)
    main(**vars(parser.parse_args()))
