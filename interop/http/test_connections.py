"""Callers that stall or lose their token. All come from one address."""

import http.client
import json
import socket
import ssl
import unittest
from contextlib import suppress
from functools import partial
from typing import Any

import grpc
from brokers import TIMEOUT_S, Broker, host_port, wait_until
from greedy import MIB, Tenant
from greedy._descriptors import OPEN_FILES, SERVING
from greedy._http2 import RawGrpc
from greedy._tenant import Receiver
from harness import Api

#: Well below the broker's deadlines for stalled clients.
PROMPT_S = 20
REVOKED = [f"waiter-{number}" for number in range(4)]


def response_of(connection: socket.socket) -> tuple[int, str]:
    connection.settimeout(PROMPT_S)
    with http.client.HTTPResponse(connection) as response:
        response.begin()
        return response.status, response.read().decode()


def wait_until_closed(connection: socket.socket) -> None:
    connection.settimeout(PROMPT_S)
    with suppress(ConnectionError, ssl.SSLError):
        while connection.recv(MIB):
            pass


class Connections(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        cls.receiver = cls.enterClassContext(Receiver())
        config = {"bootstrap_namespaces": ["quiet", "rotated", *REVOKED]}
        cls.broker = cls.enterClassContext(Broker(secured=True, wrapper=OPEN_FILES, config=config))
        cls.quiet = cls.enterClassContext(Tenant("quiet", cls.broker, cls.receiver))

    def tenant(self, name: str) -> Tenant:
        return self.enterContext(Tenant(name, self.broker, self.receiver))

    def announce(self, path: str, length: int, headers: dict[str, str], start: bytes = b"") -> socket.socket:
        """Sends the head of a POST in plain text, which the broker accepts from loopback, and stalls."""
        connection = self.enterContext(socket.create_connection(host_port(self.broker.http), TIMEOUT_S))
        fields = {"Host": self.broker.http, "Content-Length": length, **headers}
        head = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
        with suppress(ConnectionError):
            connection.sendall(f"POST {path} HTTP/1.1\r\n{head}\r\n".encode() + start)
        return connection

    def assert_others_are_served(self) -> None:
        """Uses a new connection for each of a tenant, the two kinds of probe and the administrator."""
        with Api(self.broker, self.quiet.token) as api:
            api.publish(self.quiet.queue)
        probe = http.client.HTTPConnection(self.broker.http, timeout=TIMEOUT_S)
        self.addCleanup(probe.close)
        probe.request("GET", "/readyz")
        self.assertEqual(probe.getresponse().status, 200)
        with grpc.insecure_channel(self.broker.grpc, [("grpc.enable_http_proxy", 0)]) as channel:
            self.assertEqual(channel.unary_unary("/grpc.health.v1.Health/Check")(b"", TIMEOUT_S), SERVING)
        self.assertIn(self.quiet.queue, self.broker.ctl("topics", "list", "--namespace", "quiet"))

    def test_stalled_connections_without_a_token_keep_no_one_out(self) -> None:
        for _ in range(100):
            self.announce(f"/v1/topics{self.quiet.queue}:publish", 1000, {})
            # The first sends nothing, and the second stops within its TLS handshake.
            self.enterContext(socket.create_connection(host_port(self.broker.grpc), TIMEOUT_S))
            self.enterContext(socket.create_connection(host_port(self.broker.grpc), TIMEOUT_S)).sendall(b"\x16")
        # A listener accepts in order. Until both have caught up, the rest of the flood could push out a newer connection.
        for address in (self.broker.http, self.broker.grpc):
            with socket.create_connection(host_port(address), TIMEOUT_S) as last, suppress(ConnectionError):
                last.sendall(b"GET /healthz HTTP/1.0\r\n\r\n")
                last.recv(1)
        self.assert_others_are_served()

    def test_a_body_is_not_awaited_from_a_caller_that_cannot_be_authorized(self) -> None:
        unbound = self.broker.ctl("security", "tokens", "issue", "--subject", "unbound", "--ttl", "1h")
        publish = f"/v1/topics{self.quiet.queue}:publish"
        sqs = {"X-Amz-Target": "AmazonSQS.SendMessage"}
        cases: list[tuple[str, int, dict[str, str], int]] = [
            (publish, 100, {}, 401),
            (publish, 16 * MIB, {}, 401),
            (publish, 16 * MIB, {"Authorization": f"Bearer {unbound}"}, 403),
            ("/v1/settle", 16 * MIB, {"Authorization": f"Bearer {unbound}"}, 403),
            ("/v1/topics/default/foreign:batch", 16 * MIB, {"Authorization": f"Bearer {self.quiet.token}"}, 403),
            ("/", 16 * MIB, sqs | {"X-Amz-Security-Token": unbound}, 403),
            ("/theme", MIB, {}, 401),
            ("/theme", MIB, {"Cookie": f"theme=dark; danube-token={unbound}"}, 403),
        ]
        for path, length, headers, expected in cases:
            with self.subTest(path=path, length=length, expected=expected):
                status, text = response_of(self.announce(path, length, headers))
                self.assertEqual(status, expected, text)
        for token in (None, unbound):
            with self.subTest(has_token=bool(token)), RawGrpc(self.broker, token) as client:
                client.call("danube.queue.v1.Queues/Publish", announced=15 * MIB)
                self.assertTrue(client.ended.wait(PROMPT_S))

    def test_stalled_uploads_of_a_token_without_a_binding_take_no_memory(self) -> None:
        unbound = self.broker.ctl("security", "tokens", "issue", "--subject", "uploader", "--ttl", "1h")
        for _ in range(8):
            self.announce("/v1/topics/default/t:publish", 16 * MIB, {"Authorization": f"Bearer {unbound}"}, bytes(16 * MIB - 1))
        self.quiet.api.publish(self.quiet.queue, bytes(MIB))

    def test_a_client_that_sends_its_whole_body_first_can_read_the_refusal(self) -> None:
        with Api(self.broker) as api:
            self.assertEqual(api.post(f"/topics{self.quiet.queue}:publish", data=bytes(16 * MIB)).status_code, 401)
        for body in (bytes(16 * MIB + 1), iter([bytes(MIB)] * 17)):
            refused = self.quiet.api.post(f"/topics{self.quiet.queue}:publish", data=body)
            self.assertEqual((refused.status_code, "larger than 16 MiB" in refused.text), (400, True), refused.text)

    def test_many_event_streams_with_a_token_in_the_url_share_a_connection(self) -> None:
        with RawGrpc(self.broker, None, address=self.broker.http) as browser:
            for _ in range(20):
                self.assertIn(b"retry:", browser.get(f"/v1/topics{self.quiet.queue}:events?access_token={self.quiet.token}"))

    def test_waiting_http2_requests_without_a_body_count_against_the_memory_for_requests(self) -> None:
        used = partial(self.broker.metric, 'danube_limit_used{limit="request_bytes"}')
        wait_until(lambda: used() == 0, "earlier requests have ended")
        task = self.quiet.api.publish(self.quiet.create_queue("awaited"))
        with RawGrpc(self.broker, None, address=self.broker.http) as browser:
            # The connection's allowance covers 16.
            for _ in range(16 + 8):
                browser.begin_get(f"/v1/tasks{task}?wait_ms=60000", self.quiet.token)
            wait_until(lambda: used() == 8 * 4096, "the further ones are counted")
        wait_until(lambda: used() == 0, "they have ended")

    def test_a_large_form_of_a_signed_in_user_reaches_the_console(self) -> None:
        cookie = {"Cookie": f"danube-token={self.quiet.token}"}
        self.assertIn("<html", response_of(self.announce("/theme", MIB, cookie, b"x" * MIB))[1])
        self.assertEqual(response_of(self.announce("/theme", 3 * MIB, cookie))[0], 413)

    def waits_end_with_the_token(self, name: str) -> bool:
        """Returns false if a wait ran out before the revocation."""
        tenant = self.tenant(name)
        task = tenant.api.publish(tenant.queue)
        worker = self.enterContext(Api(self.broker, self.broker.admin_token()))
        [message] = worker.pull(tenant.queue)
        waits = [
            tenant.send("GET", f"/tasks{task}?wait_ms=60000"),
            tenant.send("POST", f"/topics{tenant.queue}:results", {"offsets": [0], "wait_ms": 60_000}),
        ]
        wait_until(lambda: self.connections_of(name) == 3)
        self.broker.ctl("security", "tokens", "revoke", "--subject", name)
        worker.call("/settle", ack=[{"receipt": message["receipt"], "result": {"text": "secret"}}])
        for connection in waits:
            status, text = response_of(connection)
            if json.loads(text).get("tasks") == []:
                return False
            self.assertIn("revoked", json.loads(text).get("error", {}).get("message", ""), (status, text))
        return True

    def test_a_wait_for_a_result_ends_with_its_token(self) -> None:
        # `:results` waits at most 5 s, which a busy machine can need for the revocation.
        self.assertTrue(any(map(self.waits_end_with_the_token, REVOKED)))

    def test_a_connection_that_also_carries_a_valid_token_outlives_a_revocation(self) -> None:
        tenant = self.tenant("rotated")
        shared = http.client.HTTPConnection(self.broker.http, timeout=TIMEOUT_S)
        self.addCleanup(shared.close)

        def probe(caller: Tenant) -> int:
            shared.request("GET", f"/v1/topics{caller.queue}:probe", headers={"Authorization": f"Bearer {caller.token}"})
            with shared.getresponse() as response:
                response.read()
                return response.status

        self.assertEqual([probe(self.quiet), probe(tenant)], [200, 200])
        own = tenant.send("GET", f"/topics{tenant.queue}:probe")
        self.assertEqual(response_of(own)[0], 200)
        self.broker.ctl("security", "tokens", "revoke", "--subject", "rotated")
        wait_until_closed(own)
        self.assertEqual([probe(tenant), probe(self.quiet)], [401, 200])

    def connections_of(self, name: str) -> int:
        listed: list[dict[str, Any]] = self.broker.ctl_json("brokers", "connections")["connections"]
        return sum(name in json.dumps(connection) for connection in listed)
