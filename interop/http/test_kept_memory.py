"""What a namespace can still do past its share of the memory that topics keep. `test_shares.py` covers the other tenants."""

import itertools
import unittest

import grpc
import requests
from brokers import TIMEOUT_S, Broker, wait_until
from greedy import Tenant
from greedy._clients import NativeStream, field, open_producer
from greedy._tenant import Receiver
from harness import ok

SETTING = "limits.state_bytes"
#: How many unfinished messages a subscription takes past the share.
LIMITED_MESSAGES = 16
#: What a producer with one range of sequence numbers counts as.
PRODUCER_BYTES = 160


class StateShare(unittest.TestCase):
    def start(self, limit: int) -> None:
        config = {"limits": {"state_bytes": limit}, "bootstrap_namespaces": ["greedy", "quiet"]}
        self.broker = self.enterContext(Broker(secured=True, config=config))
        receiver = self.enterContext(Receiver())
        self.greedy, self.quiet = (self.enterContext(Tenant(name, self.broker, receiver)) for name in ("greedy", "quiet"))

    def used(self) -> float:
        return self.broker.metric('danube_limit_used{limit="state_bytes"}')

    def publish(self, tenant: Tenant, topic: str, count: int, **sequence: object) -> requests.Response:
        return tenant.api.post(f"/topics{topic}:batch", json={"messages": [{"text": "job"}] * count, **sequence})

    def test_new_producers_are_refused_and_known_ones_are_still_deduplicated(self) -> None:
        def publish_as(number: int, sequence: int = 1) -> requests.Response:
            return self.publish(self.greedy, self.greedy.queue, 1, producer=f"p{number}", sequence=sequence)

        limit = 32 << 10
        self.start(limit)
        first = ok(publish_as(0))
        count, refusal = next((number, response) for number in range(1, 400) if not (response := publish_as(number)).ok)
        self.assertGreater(count * PRODUCER_BYTES, limit * 0.7)
        self.assertEqual(refusal.status_code, 429)
        self.assertIn(SETTING, refusal.text)
        # The count is complete after a restart, and does not depend on the topic being loaded.
        self.broker.restart()
        wait_until(lambda: self.used() > limit * 0.7, "the producers are counted")
        self.assertIn(SETTING, publish_as(400).text)
        stream = NativeStream(self.greedy)
        stream.send(open_producer(1, self.greedy.queue))
        stream.read_until(SETTING.encode())

        self.assertEqual(ok(publish_as(0)), first)
        self.assertNotEqual(ok(publish_as(0, sequence=2)), first)
        self.greedy.api.publish(self.greedy.queue)
        # The ninth producer is the first that needs room.
        for number in range(9):
            ok(self.publish(self.quiet, self.quiet.queue, 1, producer=f"p{number}", sequence=1))

    def test_the_keys_of_messages_that_were_read_ahead_are_counted(self) -> None:
        self.start(8 << 20)
        api, topic = self.greedy.api, self.greedy.queue
        messages = [{"text": "job", "attributes": {"x-danube-fairness-key": f"{number:0500}"}} for number in range(100)]
        ok(api.post(f"/topics{topic}:batch", json={"messages": messages}))
        held = api.pull_all(topic, 1)
        wait_until(lambda: self.used() > 100 * 500, "the keys are counted")
        held += api.pull_all(topic, 99)
        api.settle(ack=[message["receipt"] for message in held])
        wait_until(lambda: self.used() < 500, "the keys are released")

    def test_a_subscription_takes_few_new_messages_until_another_topic_frees_its_state(self) -> None:
        self.start(128 << 10)
        api = self.greedy.api
        ok(self.publish(self.greedy, self.greedy.queue, 1000))
        held = api.pull_all(self.greedy.queue, 1000)

        def is_limited() -> bool:
            api.publish(self.greedy.queue)
            held.extend(api.pull(self.greedy.queue, wait_ms=0, max=10, lease_ms=600_000))
            return SETTING in self.broker.ctl("topics", "describe", self.greedy.queue)

        wait_until(is_limited, "the subscription that holds the leases is limited")

        further = self.greedy.ctl("topics", "create-subscription", self.greedy.queue, "-s", "further")
        self.assertIn(SETTING, further.stderr)

        # A topic that is loaded later is limited from its start.
        waiting = self.greedy.create_queue("waiting")
        ok(self.publish(self.greedy, waiting, 40))
        taken = api.pull_all(waiting, LIMITED_MESSAGES)
        self.assertEqual(api.pull(waiting, wait_ms=0), [])
        self.assertIn(SETTING, self.broker.ctl("topics", "why", waiting))
        api.settle(ack=[taken[0]["receipt"]])
        self.assertEqual(len(api.pull(waiting, max=10, lease_ms=600_000)), 1)
        ok(self.publish(self.quiet, self.quiet.queue, 40))
        self.quiet.api.pull_all(self.quiet.queue, 40)

        self.assertFalse(api.settle(ack=[message["receipt"] for message in held]).get("refused"))
        api.pull_all(waiting, 40 - LIMITED_MESSAGES - 1)

    def test_far_past_the_share_a_subscription_stops_until_another_topic_is_deleted(self) -> None:
        def finish_keyed(topic: str, count: int) -> None:
            messages = [{"text": "job", "attributes": {"x-danube-dedup-key": f"key{number}"}} for number in range(count)]
            ok(api.post(f"/topics{topic}:batch", json={"messages": messages}))
            api.settle(ack=[message["receipt"] for message in api.pull_all(topic, count)])

        self.start(128 << 10)
        api, topic = self.greedy.api, self.greedy.queue
        finish_keyed(topic, 300)
        large = self.greedy.create_queue("large")
        messages = [{"text": "job", "attributes": {"x-danube-fairness-key": f"{number:0500}"}} for number in range(500)]
        ok(api.post(f"/topics{large}:batch", json={"messages": messages}))
        api.pull_all(large, 1)

        def is_stopped() -> bool:
            api.publish(topic)
            taken = api.pull(topic, wait_ms=500, max=100)
            if taken:
                api.settle(ack=[message["receipt"] for message in taken])
            return not taken and SETTING in self.broker.ctl("topics", "why", topic)

        wait_until(is_stopped, "the subscription with many deduplication keys has stopped")
        self.assertIn(f"far past its share of {SETTING}", self.broker.output())
        self.assertNotIn("defect of the broker", self.broker.output())
        self.broker.ctl("topics", "delete", large)
        self.assertTrue(api.pull(topic))


class WithoutTokens(unittest.TestCase):
    def test_deduplication_keys_are_refused_past_the_limit(self) -> None:
        broker = self.enterContext(Broker(config={"limits": {"state_bytes": 16 << 10}}))
        url, numbers = f"{broker.http_url}/v1/topics/default/jobs", itertools.count()

        def submit(count: int) -> requests.Response:
            messages = [{"text": "job", "attributes": {"x-danube-dedup-key": str(next(numbers))}} for _ in range(count)]
            return requests.post(f"{url}:batch", json={"messages": messages}, timeout=TIMEOUT_S)

        ok(submit(300))
        ok(requests.post(f"{url}:pull", json={"subscription": "workers", "max": 300, "wait_ms": 5000}, timeout=TIMEOUT_S))
        wait_until(lambda: SETTING in submit(1).text, "a new key is refused")
        ok(requests.post(f"{url}:publish", b"no key", timeout=TIMEOUT_S))


class AttachedProducers(unittest.TestCase):
    def test_new_names_are_refused_past_the_share(self) -> None:
        config = {"limits": {"subscription_bytes": 16 << 10}, "bootstrap_namespaces": ["greedy", "quiet"]}
        broker = self.enterContext(Broker(secured=True, config=config))
        receiver = self.enterContext(Receiver())
        greedy, quiet = (self.enterContext(Tenant(name, broker, receiver)) for name in ("greedy", "quiet"))
        calls = {tenant: tenant.channel().unary_unary("/danube.ProducerService/CreateProducer") for tenant in (greedy, quiet)}
        names = itertools.count()

        def is_refused(tenant: Tenant) -> bool:
            try:
                for _ in range(10):
                    calls[tenant](field(2, f"p{next(names)}") + field(3, f"/{tenant.name}/live"), TIMEOUT_S, tenant.metadata)
            except grpc.RpcError as error:
                self.assertIn("limits.subscription_bytes", str(error))
                return True
            return False

        wait_until(lambda: is_refused(greedy), "a new producer is refused")
        self.assertFalse(is_refused(quiet))
