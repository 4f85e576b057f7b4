"""What a token still holds after its calls have ended. `test_shares.py` covers what the calls themselves hold."""

import time
import unittest
from functools import partial
from typing import Any

import grpc
from brokers import TIMEOUT_S, Broker, wait_until
from greedy import MIB, Tenant
from greedy._clients import NativeStream, credit, field
from greedy._tenant import Receiver
from harness import Api, ok

#: Longer than any test.
LEASE_MS = 900_000
#: Below the time for which a subscription and the list of workers remember a pull.
PROMPT_S = 25
#: How long a lease waits for its worker after a restart.
RECONNECT_GRACE_S = 15
#: What a consumer without key filters counts as.
CONSUMER_BYTES = 512
#: `SubscriptionType.SHARED` of the native protocol.
SHARED = 0
#: `SubscriptionType` of the compatible API.
COMPATIBLE_EXCLUSIVE, COMPATIBLE_SHARED, COMPATIBLE_KEY_SHARED = 0, 1, 3


class CompatibleClient:
    """Calls the compatible API with one token, under the name of its subject."""

    def __init__(self, channel: grpc.Channel, name: str, token: str) -> None:
        self.channel = channel
        self.name = name
        self.metadata = [("authorization", f"Bearer {token}")]

    def call(self, method: str, request: bytes) -> bytes:
        return bytes(self.channel.unary_unary(f"/danube.{method}")(request, TIMEOUT_S, self.metadata))

    def create_exclusive_producer(self, topic: str, is_reliable: bool) -> bytes:
        request = field(2, self.name) + field(3, topic) + field(5, 1) + field(6, int(is_reliable))
        return self.call("ProducerService/CreateProducer", request)

    def send(self, topic: str, created: bytes) -> None:
        """Publishes as the producer of the response `created`, which has its id between one tag and its name."""
        producer_id = b"\x08" + created[1:].removesuffix(field(3, self.name))
        self.call("ProducerService/SendMessage", field(2, producer_id + field(2, topic)) + field(3, "job") + field(5, self.name))

    def subscribe(self, topic: str, subscription: str, kind: int, *key_filters: str) -> bytes:
        """Returns the response, which has the consumer's id in the same field as a request for its stream."""
        request = field(2, topic) + field(3, self.name) + field(4, subscription) + field(5, kind)
        return self.call("ConsumerService/Subscribe", request + b"".join(field(6, glob) for glob in key_filters))

    def finds_place(self, topic: str, subscription: str, kind: int, *key_filters: str) -> bool:
        try:
            self.subscribe(topic, subscription, kind, *key_filters)
        except grpc.RpcError as error:
            assert "max_consumers_per_subscription" in str(error), error
            return False
        return True


class Revocation(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        namespaces = ["native", "places", "filters", "stalled", "departed"]
        cls.broker = cls.enterClassContext(Broker(secured=True, config={"bootstrap_namespaces": namespaces}))
        cls.admin = cls.enterClassContext(Api(cls.broker, cls.broker.admin_token()))

    def caller(self, name: str) -> Api:
        return self.enterContext(Api(self.broker, self.broker.grant(name, "Lookup,Consume")))

    def revoke(self, name: str) -> None:
        self.broker.ctl("security", "tokens", "revoke", "--subject", name)

    def used(self, limit: str) -> float:
        return self.broker.metric(f'danube_limit_used{{limit="{limit}"}}')

    def create_queue(self, name: str, payloads: list[bytes]) -> str:
        topic = f"/default/{name}"
        self.broker.ctl("topics", "create", topic, "--intent", "task_queue")
        for payload in payloads:
            self.admin.publish(topic, payload)
        return topic

    def sqs(self, api: Api, action: str, **body: Any) -> Any:
        headers = {
            "Authorization": None,
            "X-Amz-Security-Token": api.headers["Authorization"].removeprefix("Bearer "),
            "X-Amz-Target": f"AmazonSQS.{action}",
            "Content-Type": "application/x-amz-json-1.0",
        }
        # `Api` itself takes only paths below `/v1`.
        return ok(super(Api, api).request("POST", self.broker.http_url, json=body, headers=headers, timeout=TIMEOUT_S))

    def test_a_token_that_is_issued_between_two_revocations_is_revoked(self) -> None:
        topic = self.create_queue("rotation", [])
        self.broker.grant("rotating", "Lookup")
        self.revoke("rotating")
        for form in ([], ["--compact"]):
            token = self.broker.ctl("security", "tokens", "issue", "--subject", "rotating", *form)
            self.revoke("rotating")
            with Api(self.broker, token) as api:
                self.assertEqual(api.get(f"/topics{topic}:depth").status_code, 401)

    def test_a_subscription_frees_what_it_has_read_ahead(self) -> None:
        topic = self.create_queue("ahead", [bytes(MIB // 2)] * 8)
        self.caller("reader").pull(topic, lease_ms=LEASE_MS)
        wait_until(lambda: self.used("delivery_bytes") > MIB, "the subscription reads ahead")
        self.revoke("reader")
        wait_until(lambda: self.used("delivery_bytes") < MIB // 2, "the messages are freed", PROMPT_S)

    def test_only_the_leases_and_workers_of_the_revoked_token_end(self) -> None:
        topic = self.create_queue("leased", [b"job"] * 3)
        leaver, stayer = self.caller("leaver"), self.caller("stayer")
        [lost], [taken_over] = (leaver.pull(topic, lease_ms=LEASE_MS, worker="leaver") for _ in range(2))
        [kept] = stayer.pull(topic, lease_ms=LEASE_MS, worker="stayer")
        stayer.call("/settle", extend=[{"receipt": taken_over["receipt"], "lease_ms": LEASE_MS}])
        self.revoke("leaver")
        [again] = stayer.pull(topic, max=3, worker="stayer")
        self.assertEqual((again["id"], again["attempt"]), (lost["id"], 1))
        receipts = [message["receipt"] for message in (lost, taken_over, kept)]
        self.assertEqual(stayer.call("/settle", ack=receipts)["stale"], [lost["receipt"]])
        workers = self.broker.ctl("workers", "list", "--output", "json")
        self.assertIn("stayer", workers)
        self.assertNotIn("leaver", workers)

    def test_an_sqs_message_becomes_visible(self) -> None:
        url = self.sqs(self.admin, "CreateQueue", QueueName="hidden")["QueueUrl"]
        self.sqs(self.admin, "SendMessage", QueueUrl=url, MessageBody="job")

        def receive(api: Api) -> list[Any]:
            response = self.sqs(api, "ReceiveMessage", QueueUrl=url, VisibilityTimeout=900, WaitTimeSeconds=1)
            return list(response.get("Messages", []))

        receiver = self.caller("receiver")
        wait_until(lambda: receive(receiver), "the message is received")
        self.revoke("receiver")
        wait_until(lambda: receive(self.admin), "it is received again")

    def test_the_task_of_a_worker_with_a_stream_is_released_and_keeps_its_attempt(self) -> None:
        tenant = self.enterContext(Tenant("native", self.broker, self.enterContext(Receiver())))
        tenant.api.publish(tenant.queue, b"marker")
        stream = NativeStream(tenant)
        worker = field(1, 1) + field(2, "workers") + field(3, "worker") + field(4, SHARED) + field(8, 1)
        stream.send(field(4, worker) + field(5, field(1, 1) + field(2, tenant.queue)), credit(1, 1))
        stream.read_until(b"marker")
        self.revoke("native")
        [again] = self.admin.pull(tenant.queue)
        self.assertEqual(again["attempt"], 1)

    def leaver_and_stayer(self, namespace: str) -> tuple[CompatibleClient, CompatibleClient]:
        """Returns two clients of a namespace that allows one producer per topic and one consumer per subscription."""
        limits = ["--limit", "max_producers_per_topic=1", "--limit", "max_consumers_per_subscription=1"]
        self.broker.ctl("namespaces", "set-policies", namespace, *limits)
        token = self.broker.grant(namespace, "Lookup,Produce,Consume", scope="namespace", resource=namespace)
        return connect(self, self.broker, namespace, token), connect(self, self.broker, "stayer", self.broker.admin_token())

    def test_the_places_of_producers_and_consumers_are_free_at_once(self) -> None:
        leaver, stayer = self.leaver_and_stayer("places")
        topics = {"/places/stored": True, "/places/volatile": False}
        for topic, is_reliable in topics.items():
            leaver.create_exclusive_producer(topic, is_reliable)
            leaver.subscribe(topic, "exclusive", COMPATIBLE_EXCLUSIVE)
            leaver.subscribe(topic, "limited", COMPATIBLE_SHARED)
            self.assertFalse(stayer.finds_place(topic, "limited", COMPATIBLE_SHARED))
        self.revoke("places")
        for topic, is_reliable in topics.items():
            # A topic frees all places in one step, so the others need no wait that their timeouts could end.
            wait_until(partial(stayer.finds_place, topic, "limited", COMPATIBLE_SHARED), "the place under the limit is free")
            stayer.subscribe(topic, "exclusive", COMPATIBLE_EXCLUSIVE)
            stayer.create_exclusive_producer(topic, is_reliable)

    def test_departed_consumers_that_the_catalog_lacks_are_forgotten(self) -> None:
        tenant = self.enterContext(Tenant("departed", self.broker, self.enterContext(Receiver())))
        other_token = self.broker.grant("remaining", "Lookup,Consume", resource="/departed/**")

        def attach(name: str) -> NativeStream:
            stream = NativeStream(tenant)
            options = field(1, 1) + field(2, "workers") + field(3, name)
            stream.send(field(4, options) + field(5, field(1, 1) + field(2, tenant.queue)))
            stream.read_until(tenant.queue.encode())
            return stream

        # The catalog stores only the consumer that creates a `Shared` subscription.
        attach("stored").close()
        stored_bytes = self.used("subscription_bytes")
        attach("lost-earlier").close()
        attach("lost-connected")
        tenant.metadata = [("authorization", f"Bearer {other_token}")]
        attach("remaining").close()
        # Its lease keeps the topic loaded, because an unload would forget the consumers too.
        self.admin.publish(tenant.queue)
        self.admin.pull(tenant.queue, lease_ms=LEASE_MS)
        wait_until(lambda: self.used("subscription_bytes") == stored_bytes + 3 * CONSUMER_BYTES, "the consumers are counted")
        self.revoke("departed")
        wait_until(lambda: self.used("subscription_bytes") == stored_bytes + CONSUMER_BYTES, "two are released", PROMPT_S)
        described = self.broker.ctl("topics", "describe", tenant.queue, "--output", "json")
        self.assertEqual([name in described for name in ('"stored"', '"remaining"', "lost-")], [True, True, False])

    def test_key_filters_keep_their_messages_for_any_consumer_and_hold_up_no_others(self) -> None:
        leaver, stayer = self.leaver_and_stayer("filters")
        topic = "/filters/orders"
        leaver.create_exclusive_producer(topic, is_reliable=True)
        leaver.subscribe(topic, "regions", COMPATIBLE_KEY_SHARED, "eu")
        self.revoke("filters")
        wait_until(lambda: stayer.finds_place(topic, "regions", COMPATIBLE_KEY_SHARED, "us"), "the topic has released the token")
        consumer = stayer.subscribe(topic, "regions", COMPATIBLE_KEY_SHARED, "us")
        messages = stayer.channel.unary_stream("/danube.ConsumerService/ReceiveMessages")(consumer, TIMEOUT_S, stayer.metadata)
        self.addCleanup(messages.cancel)
        for key in ("eu", "us"):
            self.admin.publish(topic, f"for {key}".encode(), {"Danube-Key": key})
        self.assertIn(b"for us", next(messages))
        stayer.subscribe(topic, "regions", COMPATIBLE_KEY_SHARED, "us", "eu")
        self.assertIn(b"for eu", next(messages))

    def test_any_number_of_messages_for_a_revoked_consumer_wait_and_stall_no_other(self) -> None:
        leaver, stayer = self.leaver_and_stayer("stalled")
        topic = "/stalled/orders"
        leaver.create_exclusive_producer(topic, is_reliable=True)
        leaver.subscribe(topic, "regions", COMPATIBLE_KEY_SHARED, "eu")
        self.revoke("stalled")
        wait_until(lambda: stayer.finds_place(topic, "regions", COMPATIBLE_KEY_SHARED, "us"), "the topic has released the token")
        # More than the subscription reads ahead.
        for _ in range(66):
            self.admin.call(f"/topics{topic}:batch", messages=[{"text": "", "key": "eu"}] * 1_000)
        self.admin.publish(topic, b"for us", {"Danube-Key": "us"})
        consumer = stayer.subscribe(topic, "regions", COMPATIBLE_KEY_SHARED, "us")
        messages = stayer.channel.unary_stream("/danube.ConsumerService/ReceiveMessages")(consumer, TIMEOUT_S, stayer.metadata)
        self.addCleanup(messages.cancel)
        self.assertIn(b"for us", next(messages))
        self.assertGreaterEqual(self.admin.depth(topic, subscription="regions")["ready"], 66_000)


def connect(test: unittest.TestCase, broker: Broker, name: str, token: str) -> CompatibleClient:
    credentials = grpc.ssl_channel_credentials(broker.ca.read_bytes())
    options = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
    return CompatibleClient(test.enterContext(grpc.secure_channel(broker.grpc, credentials, options)), name, token)


class AfterRestart(unittest.TestCase):
    def test_short_leases_a_workers_leases_and_all_places_are_released(self) -> None:
        broker = self.enterContext(Broker(secured=True, config={"bootstrap_namespaces": ["leaver"]}))
        limits = ["--limit", "max_producers_per_topic=1", "--limit", "max_consumers_per_subscription=1"]
        broker.ctl("namespaces", "set-policies", "leaver", *limits)
        tenant = self.enterContext(Tenant("leaver", broker, self.enterContext(Receiver())))
        admin = self.enterContext(Api(broker, broker.admin_token()))
        leaver = connect(self, broker, "leaver", tenant.token)
        stored, volatile = "/leaver/stored", "/leaver/volatile"
        producer = leaver.create_exclusive_producer(stored, is_reliable=True)
        leaver.create_exclusive_producer(volatile, is_reliable=False)
        for topic in (stored, volatile):
            leaver.subscribe(topic, "limited", COMPATIBLE_SHARED)
        pulled, streamed = (tenant.api.publish(tenant.queue, payload) for payload in (b"pulled", b"streamed"))
        tenant.api.pull(tenant.queue, lease_ms=60_000)
        stream = NativeStream(tenant)
        worker = field(1, 1) + field(2, "workers") + field(3, "worker") + field(4, SHARED) + field(8, 1)
        stream.send(field(4, worker) + field(5, field(1, 1) + field(2, tenant.queue)), credit(1, 1))
        stream.read_until(b"streamed")

        grace_end = time.monotonic() + RECONNECT_GRACE_S
        broker.restart()
        connect(self, broker, "leaver", tenant.token).send(stored, producer)
        stayer = connect(self, broker, "stayer", broker.admin_token())
        self.assertFalse(stayer.finds_place(stored, "limited", COMPATIBLE_SHARED))
        broker.ctl("security", "tokens", "revoke", "--subject", "leaver")

        for topic in (stored, volatile):
            wait_until(partial(stayer.finds_place, topic, "limited", COMPATIBLE_SHARED), "the consumer's place is free")
        stayer.create_exclusive_producer(stored, is_reliable=True)
        # A lease that had run out would have counted as an attempt.
        released = admin.pull(tenant.queue, lease_ms=LEASE_MS)
        may_have_run_out = time.monotonic() >= grace_end
        released += admin.pull(tenant.queue, lease_ms=LEASE_MS)
        attempts = {message["id"]: message["attempt"] for message in released}
        self.assertEqual(attempts[pulled], 1)
        self.assertIn(attempts[streamed], (1, 2) if may_have_run_out else (1,))

    def test_a_long_lease_still_belongs_to_the_token_that_last_took_or_extended_it(self) -> None:
        broker = self.enterContext(Broker(secured=True))
        topic = "/default/jobs"
        broker.ctl("topics", "create", topic, "--intent", "task_queue")
        admin = self.enterContext(Api(broker, broker.admin_token()))
        first, second = (self.enterContext(Api(broker, broker.grant(name, "Lookup,Consume"))) for name in ("first", "second"))
        for _ in range(4):
            admin.publish(topic)

        def pull_ids(api: Api) -> list[str]:
            return [message["id"] for message in api.pull(topic, max=4, lease_ms=LEASE_MS)]

        [taken], [taken_over] = (first.pull(topic, lease_ms=LEASE_MS) for _ in range(2))
        [extended] = second.pull(topic, lease_ms=60_000)
        extensions = [{"receipt": message["receipt"], "lease_ms": LEASE_MS} for message in (taken_over, extended)]
        second.call("/settle", extend=extensions)
        # This also waits until the tokens of the extensions are journaled.
        [kept] = admin.pull(topic, lease_ms=LEASE_MS)

        broker.restart()
        broker.ctl("security", "tokens", "revoke", "--subject", "first")
        renewed = self.enterContext(Api(broker, broker.ctl("security", "tokens", "issue", "--subject", "first", "--ttl", "1h")))
        [again] = renewed.pull(topic, max=4, lease_ms=LEASE_MS)
        self.assertEqual((again["id"], again["attempt"]), (taken["id"], 1))

        # A clean stop writes a checkpoint. The pull loads the topic before the revocation.
        broker.stop()
        broker.start()
        self.assertEqual(admin.pull(topic, wait_ms=0), [])
        broker.ctl("security", "tokens", "revoke", "--subject", "second")
        released = pull_ids(admin)
        if len(released) < 2:
            released += pull_ids(admin)
        self.assertCountEqual(released, [taken_over["id"], extended["id"]])
        self.assertEqual(admin.call("/settle", ack=[again["receipt"], kept["receipt"]])["stale"], [])
