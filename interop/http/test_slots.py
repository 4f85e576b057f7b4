"""A worker holds no more tasks than it can run: it moves its slots between streams and between pulls."""

import queue
import unittest
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Any

import grpc
from brokers import TIMEOUT_S, Broker, wait_until
from google.protobuf import descriptor_pool, message_factory
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase
from harness import Api, BrokerCase, assert_becomes, ok

STREAM = "danube.stream.v1.Stream"
#: The number of each stream's only consumer.
WORKER = 1
#: In the order in which a client must process them.
RESPONSES = ("joined", "deliveries", "withdrawn", "demands", "left")


class Worker:
    """A native worker of concurrency 1 that has joined `topics` and has granted no credit."""

    def __init__(self, test: unittest.TestCase, broker: Broker, *topics: str, name: str = "native") -> None:
        channel = test.enterContext(grpc.insecure_channel(broker.grpc, [("grpc.enable_http_proxy", 0)]))
        pool = descriptor_pool.DescriptorPool(ProtoReflectionDescriptorDatabase(channel))
        method = pool.FindServiceByName(STREAM).methods_by_name["Session"]
        self.test = test
        self.client_frame = message_factory.GetMessageClass(method.input_type)
        self.broker_frame = message_factory.GetMessageClass(method.output_type)
        self.unsent: queue.Queue[bytes | None] = queue.Queue()
        self.unread: list[tuple[str, Any]] = []
        self.frames = channel.stream_stream(f"/{STREAM}/Session")(iter(self.unsent.get, None), 2 * TIMEOUT_S)
        test.addCleanup(self.kill)
        consumer = {"consumer": WORKER, "subscription": "workers", "consumer_name": name, "concurrency": 1}
        self.send(open_consumers=[{**consumer, "start": {"earliest": True}}], joins=[{"consumer": WORKER, "topics": topics}])
        self.joined = [self.expect("joined") for _ in topics]

    def send(self, **fields: Any) -> None:
        self.unsent.put(self.client_frame(**fields).SerializeToString())

    def next(self) -> tuple[str, Any]:
        while not self.unread:
            frame = self.broker_frame.FromString(next(self.frames))
            self.unread = [(kind, response) for kind in RESPONSES for response in getattr(frame, kind)]
        return self.unread.pop(0)

    def expect(self, kind: str) -> Any:
        found, response = self.next()
        self.test.assertEqual(found, kind, response)
        return response

    def grant(self, messages: int) -> None:
        self.send(credits=[{"consumer": WORKER, "messages": messages, "bytes": 1 << 40}])

    def watch(self) -> None:
        self.send(watches=[{"consumer": WORKER}])

    def withdraw(self) -> None:
        self.send(withdraws=[{"consumer": WORKER}])

    def unused_credit(self) -> int:
        """Withdraws the credit. Fails if anything precedes the confirmation."""
        self.withdraw()
        return self.expect("withdrawn").messages

    def kill(self) -> None:
        self.frames.cancel()
        self.unsent.put(None)


class Native(BrokerCase):
    def create_queues(self, count: int) -> list[str]:
        self.create_topic("--partitions", str(count))
        return [f"{self.topic}-part-{index}" for index in range(count)]

    def test_withdrawn_credit_is_not_used_and_a_watch_is_answered_once(self) -> None:
        first, second = self.create_queues(2)
        worker = Worker(self, self.broker, first, second)
        self.assertTrue(all(joined.knows_withdraw for joined in worker.joined))
        worker.watch()
        worker.grant(3)
        self.assertEqual([worker.unused_credit(), worker.unused_credit()], [3, 0], "empty queues have no demand")
        self.assertTrue(ok(self.api.get(f"/topics{first}:probe"))["has_consumers"])

        self.api.publish(first)
        self.assertEqual(worker.expect("demands").consumer, WORKER)
        self.api.publish(second)
        self.assertEqual(worker.unused_credit(), 0)
        worker.grant(1)
        worker.watch()
        self.assertEqual(len(worker.expect("deliveries").messages), 1)
        worker.expect("demands")
        assert_becomes(
            lambda: [row["running"] for row in self.broker.ctl_json("workers", "list", "--topic", self.topic)["workers"]], [1]
        )

        worker.send(withdraws=[{"consumer": 99}], watches=[{"consumer": 99}])
        unknown = worker.expect("withdrawn")
        self.assertEqual((unknown.consumer, unknown.messages), (99, 0))

    def test_each_credit_is_used_before_the_confirmation_or_returned_in_it(self) -> None:
        topics = self.create_queues(8)
        worker = Worker(self, self.broker, *topics)
        for topic in topics:
            self.api.publish(topic)
            worker.grant(2)
            worker.withdraw()
            used = 0
            while (response := worker.next())[0] == "deliveries":
                used += len(response[1].messages)
            self.assertEqual((response[0], used + response[1].messages), ("withdrawn", 2))

    def test_a_task_that_was_not_sent_uses_no_attempt_when_its_worker_dies(self) -> None:
        topics = self.create_queues(3)
        worker = Worker(self, self.broker, *topics)
        worker.grant(1)
        self.api.publish(topics[0])
        worker.expect("deliveries")
        unsent = [self.api.publish(topic) for topic in topics[1:]]
        worker.watch()
        worker.expect("demands")
        worker.kill()
        pulled = [message for topic in topics[1:] for message in self.api.pull(topic)]
        self.assertEqual([(message["id"], message["attempt"]) for message in pulled], [(task, 1) for task in unsent])

    def test_a_task_that_waits_for_credit_goes_to_a_pull(self) -> None:
        self.create_topic()
        worker = Worker(self, self.broker, self.topic)
        self.api.publish(self.topic)
        worker.watch()
        worker.expect("demands")
        self.assertEqual([message["attempt"] for message in self.api.pull(self.topic)], [1])
        self.api.publish(self.topic)
        worker.watch()
        worker.expect("demands")
        worker.grant(1)
        self.assertEqual([(message.offset, message.attempt) for message in worker.expect("deliveries").messages], [(1, 1)])

    def test_a_worker_without_credit_learns_that_its_topic_has_stopped(self) -> None:
        self.create_topic()
        worker = Worker(self, self.broker, self.topic)
        self.api.publish(self.topic)
        worker.watch()
        worker.expect("demands")
        self.broker.ctl("topics", "unload", self.topic)
        self.assertEqual(worker.expect("left").topic, self.topic)
        self.assertEqual([message["attempt"] for message in self.api.pull(self.topic)], [1])


class Pulls(unittest.TestCase):
    brokers: list[Broker]

    @classmethod
    def setUpClass(cls) -> None:
        cls.brokers = cls.enterClassContext(Broker.cluster())

    def setUp(self) -> None:
        self.threads = self.enterContext(ThreadPoolExecutor())
        self.base = f"/default/{self._testMethodName}"

    def pull(self, broker: Broker, source: str, worker: str = "w", **options: Any) -> Any:
        with Api(broker) as api:
            return api.call(f"/topics{source}:pull", subscription="workers", worker=worker, **options)

    def sources(self) -> list[tuple[str, str]]:
        """Returns a topic, a partitioned topic and a pattern, each with a topic to publish to."""
        plain, partitioned, matched = f"{self.base}/plain", f"{self.base}/partitioned", f"{self.base}/all/matched"
        for topic, options in ((plain, []), (partitioned, ["--partitions", "3"]), (matched, [])):
            self.brokers[0].ctl("topics", "create", topic, "--intent", "task_queue", *options)
            self.brokers[0].ctl("topics", "create-subscription", topic, "-s", "workers")
        return [(plain, plain), (partitioned, partitioned), (f"{self.base}/all/*", matched)]

    def test_a_peek_leases_nothing_and_a_pull_no_more_than_its_max(self) -> None:
        api = self.enterContext(Api(self.brokers[0]))
        for source, topic in self.sources():
            with self.subTest(source=source):
                self.assertEqual(self.pull(self.brokers[0], source, peek=True), {"messages": [], "ready": False})
                wait_until(lambda topic=topic: ok(api.get(f"/topics{topic}:probe"))["has_consumers"])
                peeks = [self.threads.submit(self.pull, broker, source, peek=True, wait_ms=60_000) for broker in self.brokers]
                for _ in range(3):
                    api.publish(topic)
                self.assertEqual([peek.result() for peek in peeks], [{"messages": [], "ready": True}] * 3)
                for broker in self.brokers:
                    pulled = self.pull(broker, source, wait_ms=60_000, lease_ms=600_000)
                    self.assertNotIn("ready", pulled)
                    self.assertEqual([message["attempt"] for message in pulled["messages"]], [1])
                self.assertFalse(self.pull(self.brokers[1], source, peek=True)["ready"])

    def test_an_interrupt_at_any_broker_ends_only_the_waits_of_its_worker(self) -> None:
        api = self.enterContext(Api(self.brokers[0]))
        for source, topic in self.sources():
            with self.subTest(source=source):
                other = self.threads.submit(self.pull, self.brokers[1], source, "other", wait_ms=60_000)
                waits = [
                    self.threads.submit(self.pull, self.brokers[peek], source, peek=peek, wait_ms=60_000)
                    for peek in (False, True)
                ]

                def have_returned(source: str = source, waits: Any = waits) -> bool:
                    self.assertEqual(self.pull(self.brokers[2], source, interrupt=True), {"messages": []})
                    return not wait(waits, 0.05).not_done

                wait_until(have_returned, "the pulls return before their `wait_ms`", timeout_s=45)
                self.assertEqual([ended.result() for ended in waits], [{"messages": []}, {"messages": [], "ready": False}])
                task = api.publish(topic)
                self.assertEqual([message["id"] for message in other.result()["messages"]], [task])

    def test_the_options_are_announced_and_checked(self) -> None:
        api = self.enterContext(Api(self.brokers[0]))
        path = f"/topics{self.base}:pull"
        self.assertEqual(api.post(path, json={"subscription": "workers"}).headers["x-danube-pull-options"], "peek, interrupt")
        for options, text in (
            ({"interrupt": True}, "`interrupt` needs `worker`"),
            ({"worker": "w", "interrupt": True, "peek": True}, "only one of"),
            ({"worker": "w", "leave": True, "peek": True}, "only one of"),
        ):
            response = api.post(path, json={"subscription": "workers", **options})
            self.assertEqual(response.status_code, 400)
            self.assertIn(text, response.json()["error"]["message"])
