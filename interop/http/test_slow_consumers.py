"""What consumers that wait or do not read can hold, with the default limits."""

import queue
import unittest

import grpc
from brokers import TIMEOUT_S, Broker, wait_until
from greedy import MIB, Tenant
from greedy._clients import NativeStream, credit, field, join, open_producer
from greedy._http2 import RawGrpc
from greedy._tenant import Receiver

SESSION = "danube.stream.v1.Stream/Session"


class SlowConsumers(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        cls.broker = cls.enterClassContext(Broker(secured=True, config={"bootstrap_namespaces": ["greedy", "quiet"]}))
        receiver = cls.enterClassContext(Receiver())
        cls.greedy = cls.enterClassContext(Tenant("greedy", cls.broker, receiver))
        cls.quiet = cls.enterClassContext(Tenant("quiet", cls.broker, receiver))

    def used(self, limit: str) -> float:
        return self.broker.metric(f'danube_limit_used{{limit="{limit}"}}')

    def stream(self) -> NativeStream:
        stream = NativeStream(self.greedy)
        self.addCleanup(stream.close)
        return stream

    def test_idle_waits_at_many_topics_do_not_stop_another_tenant(self) -> None:
        greedy, quiet = self.greedy, self.quiet
        greedy.api.pull(greedy.queue, wait_ms=0)
        # Each counts as a wait at 10,000 topics, though only the first name is valid.
        request = field(1, greedy.queue) + field(1, "") * 9_999 + field(2, "workers") + field(3, 60_000)
        find_ready = greedy.channel().unary_unary("/danube.queue.v1.Queues/FindReady")
        ended: queue.Queue[grpc.Future] = queue.Queue()
        for _ in range(27):
            wait = find_ready.future(request, TIMEOUT_S, greedy.metadata)
            wait.add_done_callback(ended.put)
            self.addCleanup(wait.cancel)
        self.assertEqual(ended.get(timeout=TIMEOUT_S).code(), grpc.StatusCode.RESOURCE_EXHAUSTED)
        quiet.api.publish(quiet.queue)
        self.assertEqual(len(quiet.api.pull(quiet.queue)), 1)
        self.assertEqual(quiet.api.pull(quiet.queue, wait_ms=200), [])

    def test_a_consumer_without_credit_leaves_large_messages_to_others(self) -> None:
        topic = self.greedy.create_queue("large")
        # Without a message the topic could fall idle, and then the consumer would hold nothing.
        self.greedy.api.publish(topic, b"marker".ljust(MIB))
        stream = self.stream()
        stream.send(join(1, topic))
        stream.read_until(topic.encode())
        for _ in range(11):
            self.greedy.api.publish(topic, b"marker".ljust(MIB))
        [pulled] = self.greedy.api.call(f"/topics{topic}:pull", subscription="s1", wait_ms=20_000)["messages"]
        self.assertEqual(pulled["id"], f"{topic}@8", "the consumer's queue holds 8 MiB")
        stream.send(credit(1, 100))
        stream.read_until(b"marker", 11)
        # A subscription keeps its memory for 30 s after a pull.
        self.broker.ctl("topics", "delete", topic, "--yes")

    def test_a_stream_that_flow_control_has_stalled_counts_until_its_token_is_revoked(self) -> None:
        topic = self.greedy.create_queue("stalled")
        token = self.broker.grant("stalled", "Consume", resource=topic)
        subscribe = self.greedy.channel().unary_unary("/danube.ConsumerService/Subscribe")
        request = field(2, topic) + field(3, "consumer") + field(4, "s")
        subscribed = subscribe(request, TIMEOUT_S, [("authorization", f"Bearer {token}")])
        client = self.enterContext(RawGrpc(self.broker, token, window=1))
        # The response has the consumer's id in the same field as this request.
        client.call("danube.ConsumerService/ReceiveMessages", subscribed)
        for _ in range(4):
            self.greedy.api.publish(topic, bytes(MIB))
        limits = ("response_bytes", "delivery_bytes")
        wait_until(lambda: all(self.used(limit) > MIB for limit in limits), "sent and queued messages are counted")
        self.broker.ctl("security", "tokens", "revoke", "--subject", "stalled")
        wait_until(lambda: all(self.used(limit) < MIB for limit in limits), "they are freed")

    def test_consumers_of_a_non_reliable_topic_pay_once_for_a_message(self) -> None:
        topic = "/greedy/volatile"
        self.broker.ctl("topics", "create", topic, "--dispatch-strategy", "non_reliable")
        wait_until(lambda: self.used("delivery_bytes") < MIB, "earlier consumers have left")
        stream = self.stream()
        stream.send(*(join(consumer, topic, from_earliest=False) for consumer in range(1, 21)))
        stream.read_until(topic.encode(), 20)
        for _ in range(10):
            self.greedy.api.publish(topic, b"marker".ljust(MIB))
        wait_until(lambda: self.used("delivery_bytes") // MIB == 7, "only the newest messages that fit in a queue count")
        stream.send(credit(1, 100))
        stream.read_until(b"marker", 7)
        stream.close()
        wait_until(lambda: self.used("delivery_bytes") < MIB, "the queues are freed")


class UnreadResponses(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        limits = {"response_bytes": 4 * MIB, "request_bytes": 8 * MIB}
        config = {"bootstrap_namespaces": ["greedy", "quiet"], "limits": limits}
        cls.broker = cls.enterClassContext(Broker(secured=True, config=config))
        receiver = cls.enterClassContext(Receiver())
        cls.greedy = cls.enterClassContext(Tenant("greedy", cls.broker, receiver))
        cls.quiet = cls.enterClassContext(Tenant("quiet", cls.broker, receiver))

    def setUp(self) -> None:
        self.wait_until_idle()

    def wait_until_idle(self) -> None:
        wait_until(lambda: self.used("response_bytes") + self.used("request_bytes") == 0, "earlier streams have ended")

    def used(self, limit: str) -> float:
        return self.broker.metric(f'danube_limit_used{{limit="{limit}"}}')

    def test_unread_refusals_leave_room_for_the_responses_of_another_tenant(self) -> None:
        # The refusal repeats the name.
        frame = field(5, field(1, 1) + field(2, "t" * 2 * MIB))
        stalled = self.enterContext(RawGrpc(self.broker, self.greedy.token, window=1))
        stalled.open_stream(SESSION, frame)
        wait_until(lambda: self.used("response_bytes") > 2 * MIB, "the refusal is counted")
        self.assert_ends(SESSION, frame, grpc.StatusCode.UNAVAILABLE, "limits.response_bytes")
        self.quiet.api.publish(self.quiet.queue, b"x" * MIB)
        self.assertEqual(len(self.quiet.api.pull(self.quiet.queue)), 1)

    def test_a_frame_counts_while_it_waits_for_its_client_to_read(self) -> None:
        # Each entry closes a producer, and takes twice its length once it is decoded.
        frame = field(3, b"") * 400_000
        with RawGrpc(self.broker, self.greedy.token, window=1) as stalled:
            stalled.open_stream(SESSION, frame)
            wait_until(lambda: self.used("response_bytes") > MIB / 2, "the responses wait")
            wait_until(lambda: self.used("request_bytes") >= 3 * len(frame), "the frame is counted", timeout_s=20)
        self.wait_until_idle()

    def test_requests_of_very_many_entries_are_refused(self) -> None:
        invalid = grpc.StatusCode.INVALID_ARGUMENT
        self.assert_ends(SESSION, field(7, b"") * 50_000, grpc.StatusCode.UNAVAILABLE, "limits.request_bytes")
        self.assert_ends(SESSION, field(7, field(3, b"") * 1_000_001), invalid, "too many entries")
        self.assert_ends("danube.queue.v1.Queues/Publish", field(2, b"") * 200_001, invalid, "at most 200000")

    def assert_ends(self, method: str, message: bytes, code: grpc.StatusCode, text: str) -> None:
        call = self.greedy.channel().stream_stream(f"/{method}")
        with self.assertRaises(grpc.RpcError) as ended:
            list(call(iter([message]), TIMEOUT_S, self.greedy.metadata))
        self.assertEqual(ended.exception.code(), code, ended.exception.details())
        self.assertIn(text, ended.exception.details())

    def test_a_stream_gets_responses_while_its_deliveries_wait(self) -> None:
        broker = self.broker
        tenant = self.greedy
        subscribe = tenant.channel().unary_unary("/danube.ConsumerService/Subscribe")
        request = field(2, tenant.queue) + field(3, "consumer") + field(4, "stalled")
        stream = NativeStream(tenant)
        self.addCleanup(stream.close)
        with RawGrpc(broker, tenant.token, window=1) as stalled:
            stalled.call("danube.ConsumerService/ReceiveMessages", subscribe(request, TIMEOUT_S, tenant.metadata))
            tenant.api.publish(tenant.queue, b"marker".ljust(7 * MIB // 2))
            wait_until(lambda: broker.metric('danube_limit_used{limit="response_bytes"}') > 3 * MIB, "the share is used up")
            stream.send(join(1, tenant.queue), credit(1, 1))
            self.assertNotIn(b"marker", stream.read_until(tenant.queue.encode()))
            stream.send(open_producer(1, tenant.queue))
            self.assertNotIn(b"marker", next(stream.replies))
        stream.read_until(b"marker")


class UnreadTimeout(unittest.TestCase):
    def setUp(self) -> None:
        config = {"bootstrap_namespaces": ["greedy", "quiet"], "dispatch": {"unread_timeout_ms": 2_000}}
        self.broker = self.enterContext(Broker(secured=True, config=config))
        receiver = self.enterContext(Receiver())
        self.greedy = self.enterContext(Tenant("greedy", self.broker, receiver))
        self.quiet = self.enterContext(Tenant("quiet", self.broker, receiver))

    def wait_until_closed(self) -> None:
        wait_until(lambda: "raise dispatch.unread_timeout_ms" in self.broker.output(), "the connection is closed")

    def test_an_unread_stream_below_its_share_is_closed_and_an_idle_one_is_not(self) -> None:
        idle = NativeStream(self.quiet)
        self.addCleanup(idle.close)
        idle.send(join(1, self.quiet.queue), credit(1, 1))
        idle.read_until(self.quiet.queue.encode())
        tenant = self.greedy
        subscribe = tenant.channel().unary_unary("/danube.ConsumerService/Subscribe")
        request = field(2, tenant.queue) + field(3, "consumer") + field(4, "stalled")
        with RawGrpc(self.broker, tenant.token, window=1) as stalled:
            stalled.call("danube.ConsumerService/ReceiveMessages", subscribe(request, TIMEOUT_S, tenant.metadata))
            tenant.api.publish(tenant.queue, b"small")
            self.wait_until_closed()
        self.quiet.api.publish(self.quiet.queue, b"marker".ljust(MIB))
        idle.read_until(b"marker")

    def test_a_proxy_that_reads_nothing_is_closed(self) -> None:
        with RawGrpc(self.broker, None, window=1, address=self.broker.http) as proxy:
            for tenant in (self.greedy, self.quiet):
                proxy.begin_get(f"/v1/topics{tenant.queue}:depth", tenant.token)
            self.wait_until_closed()
