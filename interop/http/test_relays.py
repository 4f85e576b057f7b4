"""Tenants that call one broker of a cluster, while another owns their topics."""

import itertools
import time
import unittest

import grpc
from brokers import TIMEOUT_S, Broker, wait_until
from greedy import MIB, Tenant
from greedy._clients import field
from greedy._http2 import RawGrpc
from greedy._tenant import Receiver

NAMESPACES = ["quiet", "stalled", "slow", "waiting"]
#: Keeps the client's flow-control window from growing to several MiB.
SMALL_WINDOW = ("grpc.http2.bdp_probe", 0)
#: What a stream pays for its flow-control window.
WINDOW = 4 * MIB
#: Well below the broker's deadlines for stalled clients.
PROMPT_S = 30


def used(broker: Broker, limit: str) -> float:
    return broker.metric(f'danube_limit_used{{limit="{limit}"}}')


def subscribe(tenant: Tenant, channel: grpc.Channel, subscription: str) -> bytes:
    """Returns the response, which has the consumer's id in the same field as the request of `ReceiveMessages`."""
    request = field(2, tenant.queue) + field(3, "consumer") + field(4, subscription)
    return channel.unary_unary("/danube.ConsumerService/Subscribe")(request, TIMEOUT_S, tenant.metadata)


class Relays(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        config = {"bootstrap_namespaces": NAMESPACES, "limits": {"waiting_calls": 8}}
        brokers = cls.enterClassContext(Broker.cluster(secured=True, config=config))
        cls.gateway, cls.owner = brokers[:2]
        for line in cls.gateway.ctl("brokers", "list").splitlines():
            if any(broker.grpc in line for broker in brokers if broker is not cls.owner):
                cls.gateway.ctl("brokers", "unload", "--broker-id", line.split()[0])
        cls.receiver = cls.enterClassContext(Receiver())
        cls.quiet = cls.enterClassContext(Tenant("quiet", cls.gateway, cls.receiver))

    def setUp(self) -> None:
        wait_until(lambda: used(self.gateway, "delivery_bytes") == 0, "the streams of earlier tests have ended")

    def tenant(self, name: str) -> Tenant:
        return self.enterContext(Tenant(name, self.gateway, self.receiver))

    def test_stalled_streams_do_not_block_the_connection_between_brokers(self) -> None:
        greedy, quiet = self.tenant("stalled"), self.quiet
        channel = greedy.channel()
        client = self.enterContext(RawGrpc(self.gateway, greedy.token, window=1))
        for number in range(3):
            client.call("danube.ConsumerService/ReceiveMessages", subscribe(greedy, channel, f"s{number}"))
        for _ in range(8):
            greedy.api.publish(greedy.queue, bytes(MIB))
        quiet.api.publish(quiet.queue, bytes(MIB))
        self.assertEqual(len(quiet.api.pull(quiet.queue)), 1)
        wait_until(lambda: used(self.gateway, "delivery_bytes") == 3 * WINDOW, "each stalled stream pays for its window")
        self.gateway.ctl("security", "tokens", "revoke", "--subject", greedy.name)
        wait_until(lambda: used(self.gateway, "delivery_bytes") == 0, "the streams have ended")

    def test_a_stream_that_is_read_slowly_pays_for_its_window(self) -> None:
        greedy = self.tenant("slow")
        channel = greedy.channel(SMALL_WINDOW)
        consumer = subscribe(greedy, channel, "s")
        count = 60
        greedy.api.call(f"/topics{greedy.queue}:batch", messages=[{"text": "x" * (48 << 10)}] * count)
        messages = channel.unary_stream("/danube.ConsumerService/ReceiveMessages")(consumer, TIMEOUT_S, greedy.metadata)
        for _ in itertools.islice(messages, count):
            time.sleep(0.1)
            if used(self.gateway, "delivery_bytes") == WINDOW:
                return
        self.fail("the messages that waited at the gateway were never counted")

    def test_forwarded_waits_count_against_their_caller_and_end_with_its_token(self) -> None:
        greedy = self.tenant("waiting")
        poll = {"subscription": "workers", "wait_ms": 60_000}
        waits = [greedy.send("POST", f"/topics{greedy.queue}:pull", poll) for _ in range(6)]
        wait_until(lambda: used(self.owner, "waiting_calls") == 6, "all polls wait at the owner")
        refusal = greedy.api.post(f"/topics{greedy.queue}:pull", json=poll)
        self.assertRegex(refusal.text, r"`service_account:waiting`.*limits\.waiting_calls")
        self.assertEqual(self.quiet.api.pull(self.quiet.create_queue("idle"), wait_ms=100), [])
        self.gateway.ctl("security", "tokens", "revoke", "--subject", greedy.name)
        wait_until(lambda: used(self.owner, "waiting_calls") == 0, "the waits have ended", PROMPT_S)
        for connection in waits:
            self.assertNotIn(b" 200 ", connection.recv(16))
