"""Streams, and connections that have made one call with a long head, all of which stay open."""

import http.client
import socket

from brokers import TIMEOUT_S, host_port, wait_until
from harness import Api

from greedy import MIB, Case, Tenant
from greedy._clients import NativeStream, open_producer
from greedy._http2 import RawGrpc

KIB = 1 << 10


class ConnectionBytes(Case):
    limit = 32 * MIB

    def call(self, tenant: Tenant, padding: int) -> tuple[int, str]:
        headers = f"Host: {self.broker.http}\r\nAuthorization: Bearer {tenant.token}\r\nX-Padding: {'x' * padding}\r\n"
        # In plain text, which the broker accepts from loopback.
        connection = tenant.keep(socket.create_connection(host_port(self.broker.http), TIMEOUT_S))
        connection.sendall(f"GET /v1/topics{tenant.queue}:probe HTTP/1.1\r\n{headers}\r\n".encode())
        with http.client.HTTPResponse(connection) as response:
            response.begin()
            return response.status, response.read().decode()

    def exhaust(self, greedy: Tenant) -> str:
        client = greedy.keep(RawGrpc(self.broker, greedy.token))
        for _ in range(256):
            client.open_stream("danube.stream.v1.Stream/Session")
        wait_until(lambda: self.metric("used") > 256 * 32 * KIB, "the streams are counted")
        for _ in range(8):
            assert self.call(greedy, padding=300 * KIB)[0] == 200
        assert self.metric("used") > 256 * 32 * KIB + 8 * (96 + 300) * KIB, "the enlarged buffers are counted"
        for _ in range(self.limit // (128 * KIB)):
            status, text = self.call(greedy, padding=1)
            if status != 200:
                assert status == 429, text
                return text
        raise AssertionError("no connection was refused")

    def use(self, quiet: Tenant) -> None:
        with Api(self.broker, quiet.token) as api:
            api.publish(quiet.queue)
        stream = NativeStream(quiet)
        stream.send(open_producer(1, quiet.queue))
        next(stream.replies)
