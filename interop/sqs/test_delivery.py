"""What SQS clients see of delivery: FIFO batches and duplicates, late receipts, retention and adopted topics."""

import json
from typing import Any
from urllib.request import Request, urlopen

from brokers import TIMEOUT_S, Broker, wait_until
from servers import Deployment
from sqs_case import NO_QUEUE, Message, SecuredCluster, SqsCase, Standalone, bodies

NOT_IN_FLIGHT = "AWS.SimpleQueueService.MessageNotInflight"


def in_order(messages: list[Message]) -> list[str]:
    return [message["Body"] for message in messages]


class DeliveryCase(SqsCase):
    def topic(self, suffix: str = "") -> str:
        return f"/default/{self.name}{suffix}"

    def configure(self, suffix: str, *options: str) -> None:
        self.deployment.ctl("topics", "configure", self.topic(suffix), *options)

    def explain(self, suffix: str = "") -> str:
        return self.deployment.ctl("topics", "explain", self.topic(suffix))

    def backlog(self) -> int:
        [subscription] = self.deployment.broker.ctl_json("topics", "describe", self.topic())["subscriptions"]
        return subscription["backlog"]

    def redrive_to(self, url: str) -> str:
        return json.dumps({"deadLetterTargetArn": self.attributes(url)["QueueArn"], "maxReceiveCount": 1})

    def send_group(self, url: str, names: str) -> None:
        entries = [{"Id": name, "MessageBody": name, "MessageGroupId": "g", "MessageDeduplicationId": name} for name in names]
        self.sqs.send_message_batch(QueueUrl=url, Entries=entries)


class AcrossBrokers:
    """These use options of the broker's requests, which must survive being forwarded."""

    def test_a_receive_returns_a_fifo_group_in_order(self) -> None:
        url = self.queue(".fifo")
        self.send_group(url, "0123456789")
        self.send_group(url, "a")
        batch = self.receive(url)
        self.assertEqual(in_order(batch), list("0123456789"))
        self.hide(url, batch[4], 0)
        for message in batch[:2] + batch[5:]:
            self.delete(url, message)
        self.hide(url, batch[2], 0)
        self.assertEqual(self.poll(url), [])
        self.hide(url, batch[3], 1)
        self.assertEqual(in_order(self.receive(url)), list("234a"))

    def test_the_latest_receipt_changes_the_visibility_after_its_timeout(self) -> None:
        for suffix, options in [("", {}), (".fifo", {"MessageGroupId": "g", "MessageDeduplicationId": "d"})]:
            url = self.queue(suffix)
            self.send(url, **options)
            [message] = self.receive(url, VisibilityTimeout=0)
            self.hide(url, message, 0)
            self.expect_counts(url, visible=1)
            self.hide(url, message, 600)
            self.assertEqual(self.poll(url), [])
            self.hide(url, message, 0)
            [again] = self.receive(url)
            self.assertEqual(again["Attributes"]["ApproximateReceiveCount"], "2")
            with self.refused(NOT_IN_FLIGHT):
                self.hide(url, message, 600)

    def test_an_earlier_receipt_changes_the_visibility_in_a_standard_queue(self) -> None:
        url = self.queue()
        self.sqs.tag_queue(QueueUrl=url, Tags={"danube.allow_overlap": "true"})
        self.send(url)
        [first] = self.receive(url, VisibilityTimeout=0)
        self.receive(url)
        self.hide(url, first, 0)
        self.receive(url, VisibilityTimeout=0)
        self.hide(url, first, 600)
        self.assertEqual(self.poll(url), [])
        self.delete(url, first)
        for seconds in (0, 600):
            with self.refused(NOT_IN_FLIGHT):
                self.hide(url, first, seconds)

    def test_failing_messages_do_not_starve_the_others(self) -> None:
        for suffix, groups in [(".fifo", "abc"), ("-standard", ""), ("-fair", "ggg")]:
            with self.subTest(suffix):
                url = self.queue(suffix, **({"ContentBasedDeduplication": "true"} if suffix == ".fifo" else {}))
                entries = [{"Id": body, "MessageBody": body} for body in "abc"]
                for entry, group in zip(entries, groups, strict=False):
                    entry["MessageGroupId"] = group
                self.sqs.send_message_batch(QueueUrl=url, Entries=entries)
                received: list[Message] = []
                for _ in range(5):
                    received += self.receive(url, MaxNumberOfMessages=1)
                    self.hide(url, received[-1], 0)
                self.assertEqual(in_order(received), list("abcab"))

    def test_a_fifo_message_returns_while_a_later_one_is_in_flight(self) -> None:
        url = self.queue(".fifo")
        self.sqs.tag_queue(QueueUrl=url, Tags={"danube.allow_overlap": "true"})
        self.send_group(url, "abc")
        first, second = self.receive(url, MaxNumberOfMessages=2)
        for seconds in (0, 1):
            self.hide(url, first, seconds)
            again = self.poll(url, WaitTimeSeconds=20)
            self.assertEqual(in_order(again), ["a"])
            [first] = again
        self.delete(url, first)
        self.assertEqual(self.poll(url), [])
        self.delete(url, second)
        self.assertEqual(in_order(self.receive(url)), ["c"])

    def test_the_first_delete_ends_a_message_of_a_standard_queue(self) -> None:
        url = self.queue()
        self.send(url)
        [slow] = self.receive(url, VisibilityTimeout=0)
        [second] = self.receive(url)
        self.delete(url, slow)
        self.assertEqual(self.attributes(url)["ApproximateNumberOfMessagesNotVisible"], "0")
        self.delete(url, second)
        self.expect_counts(url)


class OnSecuredCluster(AcrossBrokers, DeliveryCase, SecuredCluster):
    pass


class OnStandalone(AcrossBrokers, DeliveryCase, Standalone):
    def post(self, action: str, body: dict[str, Any]) -> Any:
        url = f"{self.deployment.endpoints[0]}/v1/topics{self.topic()}:{action}"
        with urlopen(Request(url, json.dumps(body).encode()), timeout=TIMEOUT_S) as response:
            return json.load(response)

    def test_the_deduplication_window_ends_while_the_first_message_is_queued(self) -> None:
        url = self.queue(".fifo")
        self.assertRegex(self.explain(".fifo"), r"dedup_window +5m ")
        self.configure(".fifo", "--queue", "dedup_window=1s")
        self.send(url, "first", MessageGroupId="a", MessageDeduplicationId="same")
        # This timeout outlasts the window.
        self.receive(url, VisibilityTimeout=1)
        self.receive(url)
        self.send(url, "second", MessageGroupId="b", MessageDeduplicationId="same")
        self.assertEqual(bodies(self.poll(url, WaitTimeSeconds=20)), ["second"])

    def test_a_dead_letter_still_suppresses_duplicates_but_not_its_replay(self) -> None:
        dead = self.queue("-dead.fifo")
        url = self.queue(".fifo", RedrivePolicy=self.redrive_to(dead))
        self.send_group(url, "abc")
        self.receive(url, VisibilityTimeout=1)
        self.expect_counts(dead, visible=3)
        self.assertEqual(in_order(self.receive(dead)), list("abc"))
        self.send_group(url, "ad")
        [message] = self.receive(url)
        self.assertEqual(message["Body"], "d")
        self.delete(url, message)
        self.deployment.ctl("topics", "replay-dlq", self.topic("-dead.fifo"))
        self.assertEqual(in_order(self.receive(url)), list("abc"))

    def test_a_dead_letter_that_is_sent_back_with_its_ids_is_no_duplicate(self) -> None:
        dead = self.queue("-dead.fifo")
        url = self.queue(".fifo", RedrivePolicy=self.redrive_to(dead))
        self.send_group(url, "a")
        self.receive(url, VisibilityTimeout=0)
        [message] = self.receive(dead)
        ids = {name: message["Attributes"][name] for name in ("MessageGroupId", "MessageDeduplicationId")}
        again = {"Id": "a", "MessageBody": message["Body"]} | ids
        later = {"Id": "b", "MessageBody": "b"} | ids | {"MessageDeduplicationId": "b"}
        self.sqs.send_message_batch(QueueUrl=url, Entries=[again, later])
        self.assertEqual(in_order(self.receive(url)), ["a", "b"])
        self.assertEqual(ids["MessageDeduplicationId"], message["MessageId"])

    def test_a_partitioned_fifo_queue_must_deduplicate_per_group(self) -> None:
        self.deployment.ctl("topics", "create", self.topic(".fifo"), "--intent", "task_queue", "--partitions", "4")
        with self.refused("InvalidParameterValue"):
            self.queue(".fifo")
        self.assertNotIn("QueueUrls", self.sqs.list_queues(QueueNamePrefix=self.name))
        url = self.queue(".fifo", DeduplicationScope="messageGroup")
        with self.refused("InvalidParameterValue"):
            self.sqs.set_queue_attributes(QueueUrl=url, Attributes={"DeduplicationScope": "queue"})
        self.send_group(url, "abc")
        self.assertEqual(in_order(self.receive(url)), list("abc"))

    def test_a_message_waits_behind_a_delayed_one_of_its_group(self) -> None:
        url = self.queue(".fifo", ContentBasedDeduplication="true", DelaySeconds="900")
        self.send(url, "delayed", MessageGroupId="g")
        self.sqs.set_queue_attributes(QueueUrl=url, Attributes={"DelaySeconds": "0"})
        self.send(url, "behind", MessageGroupId="g")
        self.send(url, "other", MessageGroupId="h")
        self.assertEqual(in_order(self.receive(url)), ["other"])
        self.assertEqual(self.poll(url), [])
        self.expect_counts(url, visible=1, in_flight=1, delayed=1)

    def test_only_a_retention_period_that_was_set_is_enforced(self) -> None:
        self.queue("-set", MessageRetentionPeriod="60")
        self.assertIn("sqs=60s", self.explain("-set"))
        url = self.queue()
        # An earlier release stored only this label.
        self.configure("", "--label", "sqs.MessageRetentionPeriod=90")
        self.queue(MessageRetentionPeriod="90")
        self.sqs.set_queue_attributes(QueueUrl=url, Attributes={"DelaySeconds": "0"})
        self.assertNotIn("expire_after", self.explain())
        self.configure("", "--queue", "expire_after=sqs=1d,other=2d")
        self.sqs.set_queue_attributes(QueueUrl=url, Attributes={"MessageRetentionPeriod": "90"})
        self.assertIn("other=2d,sqs=90s", self.explain())

    def test_expired_messages_are_gone_for_their_queue_alone(self) -> None:
        broker = self.enterContext(Broker())
        self.use(Deployment.of(broker))
        dead = self.queue("-dead")
        url = self.queue(RedrivePolicy=self.redrive_to(dead))
        self.post("pull", {"subscription": "other"})
        self.send(url, "in flight")
        self.receive(url)
        self.send(url, "waiting")
        self.send(url, "delayed", DelaySeconds=900)
        # SQS allows no period below a minute.
        self.configure("", "--queue", "expire_after=sqs=1s")
        self.expect_counts(url)
        self.assertEqual(len(self.post("pull", {"subscription": "other", "max": 10})["messages"]), 2)
        self.send(url, "unread")
        # Nothing touches the queue while this delay outlasts its retention.
        self.send(dead, "clock", DelaySeconds=2)
        broker.restart()
        self.assertEqual(bodies(self.receive(dead)), ["clock"])
        self.assertEqual(self.poll(url), [])
        self.configure("", "--queue", "expire_after=sqs=1h")
        self.send(url, "new")
        self.assertEqual(bodies(self.receive(url)), ["new"])
        self.expect_counts(dead, in_flight=1)

    def test_more_messages_can_be_in_flight_than_for_other_pulls(self) -> None:
        self.deployment.ctl("topics", "create", self.topic(), "--intent", "task_queue", "--partitions", "1")
        url = self.queue()
        for _ in range(11):
            self.post("batch", {"messages": [{"text": "m"}] * 1_000})
        pulled: list[Message] = []

        def has_pulled_all() -> bool:
            pulled.extend(self.post("pull", {"subscription": "sqs", "max": 1_000})["messages"])
            return len(pulled) == 10_000

        wait_until(has_pulled_all)
        self.assertEqual(self.post("pull", {"subscription": "sqs"})["messages"], [])
        self.assertEqual([len(self.poll(url)) for _ in range(3)], [10, 10, 10])
        self.expect_counts(url, visible=970, in_flight=10_030)

    def test_a_dead_letter_queue_that_is_created_again_has_its_messages_and_syncs(self) -> None:
        dead = self.queue("-dead")
        url = self.queue(RedrivePolicy=self.redrive_to(dead))
        self.sqs.delete_queue(QueueUrl=dead)
        self.send(url, "failed")
        self.receive(url, VisibilityTimeout=0)
        # The counts of SQS leave out a message that is on its way to the dead-letter queue.
        wait_until(lambda: self.backlog() == 0, "the dead letter is stored")
        self.queue("-dead")
        self.assertEqual(bodies(self.receive(dead)), ["failed"])
        self.assertRegex(self.explain("-dead"), r"wal_sync_mode\W+fsync_batch")

    def pulled(self, subscription: str) -> list[str]:
        messages = self.post("pull", {"subscription": subscription, "max": 10, "wait_ms": 20_000})["messages"]
        return [message["text"] for message in messages]

    def subscribe(self, subscription: str) -> None:
        self.deployment.ctl("topics", "create-subscription", self.topic(), "--subscription", subscription)

    def test_a_purge_and_a_deletion_spare_other_subscriptions(self) -> None:
        self.deployment.ctl("topics", "create", self.topic(), "--intent", "event_stream")
        self.subscribe("ledger")
        self.post("batch", {"messages": [{"text": "first"}, {"text": "second"}]})
        url = self.queue(DelaySeconds="600", MessageRetentionPeriod="600")
        self.send(url, "delayed")
        self.receive(url)
        self.sqs.purge_queue(QueueUrl=url)
        self.expect_counts(url)
        self.post("batch", {"messages": [{"text": "third"}]})
        self.assertEqual(bodies(self.receive(url)), ["third"])
        self.sqs.delete_queue(QueueUrl=url)
        with self.refused(NO_QUEUE):
            self.send(url)
        self.expect_counts(self.queue())
        self.assertEqual(self.attributes(url)["DelaySeconds"], "0")
        self.assertNotIn("expire_after", self.explain())
        self.assertEqual(self.pulled("ledger"), ["first", "second", "third"])

    def test_a_topic_is_deleted_only_with_the_queue_that_it_belongs_to(self) -> None:
        self.deployment.ctl("topics", "create", self.topic("-adopted"), "--intent", "task_queue")
        urls = [self.queue(suffix) for suffix in ("", "-adopted", "-own")]
        self.subscribe("workers")
        for url in urls:
            self.sqs.delete_queue(QueueUrl=url)
        listed = self.deployment.ctl("topics", "list").split()
        self.assertEqual([self.topic(suffix) in listed for suffix in ("", "-adopted", "-own")], [True, True, False])

    def test_an_adopted_topic_keeps_its_queue_settings(self) -> None:
        self.deployment.ctl("topics", "create", self.topic(".fifo"), "--intent", "task_queue", "--partitions", "2")
        url = self.queue(".fifo", DeduplicationScope="messageGroup")
        self.assertNotRegex(self.explain(".fifo"), "lease_max|dedup_window")
        for names in ("a", "ab"):
            self.send_group(url, names)
        self.assertEqual(in_order(self.receive(url, 2, VisibilityTimeout=7200)), ["a", "b"])
        self.expect_counts(url, in_flight=2)

    def test_a_moved_message_reaches_no_other_subscription(self) -> None:
        dead = self.queue("-dead")
        url = self.queue(RedrivePolicy=self.redrive_to(dead))
        self.subscribe("mail")
        self.send(url, "failed")
        self.receive(url, VisibilityTimeout=0)
        self.expect_counts(dead, visible=1)
        self.sqs.start_message_move_task(SourceArn=self.attributes(dead)["QueueArn"])
        self.assertEqual(bodies(self.receive(url)), ["failed"])
        self.send(url, "last")
        received: list[str] = []
        while "last" not in received:
            received += self.pulled("mail")
        self.assertEqual(received, ["failed", "last"])

    def test_an_adopted_stream_keeps_its_messages_and_its_sync_mode(self) -> None:
        self.deployment.ctl("topics", "create", self.topic(), "--intent", "event_stream")
        self.post("batch", {"messages": [{"text": "early"}]})
        self.assertEqual(bodies(self.poll(self.queue())), ["early"])
        self.assertRegex(self.explain(), r"wal_sync_mode\W+os_cache_flush")
