"""Compares the SQS API with Redis Streams.

    PYTHONPATH=interop/common DANUBE_BIN=target/release/danube python3 interop/sqs/benchmark.py

Each connection sends, receives and deletes messages of 1 KiB in tens, in three round trips. Both clients write
prepared bytes to plain sockets and extract only the receipts, because an SDK would be the bottleneck. The servers
run by turns and alternate in going first. Redis gets the `appendfsync` that matches the queues' sync mode.
Needs Linux and redis-server.
"""

import argparse
import itertools
import os
import re
import selectors
import socket
import statistics
import time
from collections.abc import Generator, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from brokers import TIMEOUT_S, Broker, Process, free_address, host_port, is_listening
from samples import DANUBE, queues_label, record

BODY = b"x" * 1024
BATCH = 10
APPENDFSYNC = {"os_cache_flush": "no", "fsync_batch": "always"}
# Yields requests, is sent their responses, and returns the number of messages that it has deleted.
Exchange = Generator[bytes, bytes, int]


@dataclass
class Sqs:
    address: tuple[str, int]
    pid: int

    HEAD = (
        b"POST / HTTP/1.1\r\nHost: 127.0.0.1:%d\r\nX-Amz-Target: AmazonSQS.%s\r\nContent-Length: %d\r\n"
        b"Content-Type: application/x-amz-json-1.0\r\nX-Amz-Date: 20260101T000000Z\r\n"
        b"Authorization: AWS4-HMAC-SHA256 Credential=dummy/20260101/us-east-1/sqs/aws4_request, Signature=0\r\n\r\n"
    )
    ENTRIES = b",".join(b'{"Id":"%d","MessageBody":"%s"}' % (index, BODY) for index in range(BATCH))
    LENGTH = re.compile(rb"content-length: (\d+)")
    RECEIPT = re.compile(rb'ReceiptHandle":"([^"]+)')

    def request(self, action: bytes, body: bytes) -> bytes:
        return self.HEAD % (self.address[1], action, len(body)) + body

    def is_complete(self, response: bytes) -> bool:
        end, length = response.find(b"\r\n\r\n"), self.LENGTH.search(response)
        if end < 0 or not length or len(response) < end + 4 + int(length[1]):
            return False
        assert response.startswith(b"HTTP/1.1 200"), response
        return True

    def create(self, queue: bytes) -> Exchange:
        yield self.request(b"CreateQueue", b'{"QueueName":"%s"}' % queue)
        return 0

    def cycle(self, queue: bytes) -> Exchange:
        response = yield self.request(b"SendMessageBatch", b'{"QueueUrl":"%s","Entries":[%s]}' % (queue, self.ENTRIES))
        assert b'"Failed":[]' in response, response
        response = yield self.request(b"ReceiveMessage", b'{"QueueUrl":"%s","MaxNumberOfMessages":%d}' % (queue, BATCH))
        if receipts := self.RECEIPT.findall(response):
            entries = b",".join([b'{"Id":"%d","ReceiptHandle":"%s"}' % entry for entry in enumerate(receipts)])
            response = yield self.request(b"DeleteMessageBatch", b'{"QueueUrl":"%s","Entries":[%s]}' % (queue, entries))
            assert b'"Failed":[]' in response, response
        return len(receipts)


def resp(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join([b"$%d\r\n%s\r\n" % (len(word), word) for word in words])


@dataclass
class Redis:
    address: tuple[str, int]
    pid: int

    # Ends each request, so that the end of the response is found without parsing it.
    PING = resp(b"PING")
    ID = re.compile(rb"\*2\r\n\$\d+\r\n(\d+-\d+)")

    def is_complete(self, response: bytes) -> bool:
        assert not response.startswith(b"-"), response
        return response.endswith(b"+PONG\r\n")

    def create(self, queue: bytes) -> Exchange:
        yield resp(b"XGROUP", b"CREATE", queue, b"g", b"0", b"MKSTREAM") + self.PING
        return 0

    def cycle(self, queue: bytes) -> Exchange:
        yield resp(b"XADD", queue, b"*", b"body", BODY) * BATCH + self.PING
        response = yield resp(b"XREADGROUP", b"GROUP", b"g", b"c", b"COUNT", b"%d" % BATCH, b"STREAMS", queue, b">") + self.PING
        if ids := self.ID.findall(response):
            response = yield resp(b"XACK", queue, b"g", *ids) + resp(b"XDEL", queue, *ids) + self.PING
            assert response.startswith(b":%d\r\n" % len(ids) * 2), response
        return len(ids)


@dataclass
class Connection:
    stream: socket.socket
    exchange: Exchange
    received: bytes = b""


def drive(server: Sqs | Redis, exchanges: Iterator[Exchange], connections: int) -> int:
    """Runs the exchanges, one at a time on each connection, and returns the sum of their results."""
    total = 0
    with ExitStack() as stack, selectors.DefaultSelector() as selector:
        for exchange in itertools.islice(exchanges, connections):
            stream = stack.enter_context(socket.create_connection(server.address))
            stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            stream.sendall(next(exchange))
            selector.register(stream, selectors.EVENT_READ, Connection(stream, exchange))
        while selector.get_map():
            ready = selector.select(TIMEOUT_S)
            assert ready, "the server does not respond"
            for key, _ in ready:
                connection = key.data
                chunk = connection.stream.recv(65_536)
                assert chunk, "the server closed the connection"
                connection.received += chunk
                if not server.is_complete(connection.received):
                    continue
                response, connection.received = connection.received, b""
                try:
                    connection.stream.sendall(connection.exchange.send(response))
                except StopIteration as finished:
                    total += finished.value
                    if following := next(exchanges, None):
                        connection.exchange = following
                        connection.stream.sendall(next(following))
                    else:
                        selector.unregister(connection.stream)
    return total


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


def measure(server: Sqs | Redis, queues: list[bytes], options: argparse.Namespace) -> float:
    """Prints one run and returns its messages per second."""
    start, server_cpu, client_cpu = time.monotonic(), cpu_seconds(server.pid), time.process_time()
    turns = itertools.takewhile(lambda _: time.monotonic() < start + options.seconds, itertools.cycle(queues))
    count = drive(server, map(server.cycle, turns), options.connections)
    rate = count / (time.monotonic() - start)
    server_us, client_us = (cpu_seconds(server.pid) - server_cpu) * 1e6 / count, (time.process_time() - client_cpu) * 1e6 / count
    print(f"{type(server).__name__:<6} {len(queues):>6} {rate:>11,.0f} {server_us:>18.1f} {client_us:>18.1f}", flush=True)
    system = DANUBE if isinstance(server, Sqs) else "Redis"
    record("HTTP and SQS", f"SQS send, receive and delete, {queues_label(len(queues))}", system, rate)
    return rate


def compare(sqs: Sqs, redis: Redis, options: argparse.Namespace) -> None:
    queues = [b"q%d" % index for index in range(options.queues)]
    for server in (sqs, redis):
        drive(server, map(server.create, queues), options.connections)
        drive(server, map(server.cycle, queues), options.connections)
    print("server queues  messages/s  server µs/message  client µs/message")
    rounds = []
    for round_index in range(options.rounds):
        order = (redis, sqs) if round_index % 2 else (sqs, redis)
        rates = []
        for used in (queues[:1], queues):
            by_type = {type(server): measure(server, used, options) for server in order}
            rates += [by_type[Sqs], by_type[Redis]]
        rounds.append(rates)
    sqs_one, redis_one, sqs_many, redis_many = map(statistics.median, zip(*rounds, strict=True))
    print(f"medians: SQS to Redis {sqs_one / redis_one:.2f} on one queue, {sqs_many / redis_many:.2f} on {len(queues):,}")
    print(f"medians: SQS on {len(queues):,} queues to one {sqs_many / sqs_one:.2f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name, default in {"seconds": 3, "rounds": 3, "queues": 1000, "connections": 32}.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    options = parser.parse_args()

    with Broker() as broker, Process() as redis:
        sqs = Sqs(host_port(broker.http), broker.process.pid)
        drive(sqs, iter([sqs.create(b"q0")]), 1)
        mode = broker.ctl_json("topics", "describe", "/default/q0")["wal_sync_mode"]
        print(f"Danube with {mode}, Redis with appendfsync {APPENDFSYNC[mode]}, {options.connections} connections")

        address = free_address()
        host, port = host_port(address)
        # A rewrite of the append-only file would stall Redis, and could run on into Danube's turn.
        command = ["redis-server", "--bind", host, "--port", port, "--auto-aof-rewrite-percentage", "0"]
        redis.spawn([*command, "--save", "", "--appendonly", "yes", "--appendfsync", APPENDFSYNC[mode]], os.environ)
        redis.wait_until(lambda: is_listening(address))
        compare(sqs, Redis((host, port), redis.process.pid), options)


if __name__ == "__main__":
    main()
