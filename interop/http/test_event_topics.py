"""Server-sent events of partitioned and realtime topics. NPM_HOME is as in `test_events`."""

import json
import os
import signal
import subprocess
import unittest
from collections.abc import Iterator
from contextlib import closing
from itertools import islice
from pathlib import Path
from typing import Any

import requests
from brokers import Broker
from harness import Api, BrokerCase, PatientApi, assert_becomes, events

Event = dict[str, str]


def publish(api: Api, topic: str, texts: list[str]) -> None:
    api.call(f"/topics{topic}:batch", messages=[{"text": text} for text in texts])


def take(stream: Iterator[Event], count: int, field: str = "text") -> list[Any]:
    return [json.loads(event["data"])[field] for event in islice(stream, count)]


def used(broker: Broker, *limits: str) -> list[float]:
    return [broker.metric(f'danube_limit_used{{limit="{limit}"}}') for limit in limits]


class EventsCase(BrokerCase):
    def create(self, intent: str, partitions: int = 0) -> None:
        self.broker.ctl("topics", "create", self.topic, "--intent", intent, "--partitions", partitions)

    def get(self, query: str = "", last_id: str | None = None) -> requests.Response:
        return self.enterContext(self.api.get(f"{self.path}:events{query}", headers={"Last-Event-ID": last_id}, stream=True))

    def event_source(self) -> subprocess.Popen[bytes]:
        command = ["node", Path(__file__).with_name("follow.cjs"), f"{self.broker.http_url}/v1{self.path}:events"]
        environment = {"PATH": os.environ["PATH"], "NODE_PATH": f"{os.environ['NPM_HOME']}/node_modules"}
        client = self.enterContext(subprocess.Popen(command, env=environment, stdout=subprocess.PIPE))
        self.addCleanup(client.kill)
        return client

    def assert_ends_with_its_topic(self) -> None:
        stream = events(self.get())
        self.broker.ctl("topics", "delete", self.topic, "--yes")
        last = list(stream)[-1]
        self.assertEqual((last["event"], json.loads(last["data"])["error"]["kind"]), ("error", "not_found"))


class Partitioned(EventsCase):
    def test_eventsource_resumes_without_gap_or_repeat(self) -> None:
        self.create("event_stream", 3)
        publish(self.api, f"{self.topic}-part-1", ["old"])
        client = self.event_source()
        received = map(json.loads, client.stdout)
        self.assertEqual(next(received), {"next_offsets": [0, 1, 0]})
        for count in (400, 10):
            client.send_signal(signal.SIGSTOP)
            self.broker.restart()
            texts = [f"{count}-{number:03}" for number in range(count)]
            publish(self.api, self.topic, texts)
            client.send_signal(signal.SIGCONT)
            self.assertEqual(sorted(text for _, text in islice(received, count)), texts)
        publish(self.api, self.topic, ["live"])
        self.assertEqual(next(received)[1], "live")

    def test_every_id_resumes_each_partition_exactly(self) -> None:
        self.create("event_stream", 3)
        counts = [230, 0, 7]
        for index, count in enumerate(counts):
            if count:
                publish(self.api, f"{self.topic}-part-{index}", ["m"] * count)
        seen = list(islice(events(self.get("?from=earliest")), sum(counts)))
        ids = take(iter(seen), len(seen), "id")
        in_order = [f"{self.topic}-part-{index}@{offset}" for index, count in enumerate(counts) for offset in range(count)]
        self.assertEqual(sorted(ids, key=lambda id: id.split("@")[0]), in_order)
        self.assertLess(ids.index(in_order[-1]), 200, "a long backlog does not hold back the other partitions")
        for at in (0, 99, 103, 235):
            resumed = events(self.get("?from=earliest", seen[at]["id"]))
            self.assertCountEqual(take(resumed, len(ids) - at - 1, "id"), ids[at + 1 :])

    def test_an_added_partition_is_read_from_its_start(self) -> None:
        publish(self.api, f"{self.topic}-part-0", ["old"])
        stream = events(self.get())
        position = next(stream)["id"]
        publish(self.api, f"{self.topic}-part-2", ["first", "second"])
        self.assertEqual(take(stream, 2), ["first", "second"])
        self.assertEqual(take(events(self.get(last_id=position)), 2), ["first", "second"])

    def test_many_partitions_have_a_short_id_and_return_their_shares(self) -> None:
        self.create("event_stream", 200)
        with closing(self.get()) as response:
            stream = events(response)
            self.assertLess(len(next(stream)["id"]), 300)
            publish(self.api, f"{self.topic}-part-199", ["last"])
            self.assertEqual(take(stream, 1), ["last"])
        assert_becomes(lambda: used(self.broker, "watchers", "waiting_calls"), [0, 0])

    def test_a_position_of_another_topic_is_refused(self) -> None:
        self.create("event_stream", 2)
        self.assert_error(self.get("?from=1"), 400, "each with its own offsets")
        self.assert_error(self.get(last_id="1"), 400, "is partitioned")
        self.assert_error(self.get(last_id="p!"), 400, "not the id of an event")
        self.assert_error(self.get(last_id="pAAI"), 409, "beyond the end")
        self.assert_error(self.get(last_id="pAAAC"), 409, "partition 2")
        partition = self.api.get(f"{self.path}-part-0:events", headers={"Last-Event-ID": "pAAA"})
        self.assert_error(partition, 400, "not the id of an event")

    def test_a_stream_ends_with_its_topic(self) -> None:
        self.create("event_stream", 2)
        self.assert_ends_with_its_topic()


class Realtime(EventsCase):
    def assert_nothing_is_left(self) -> None:
        assert_becomes(lambda: used(self.broker, "watchers", "attached_consumers", "stream_members"), [0, 0, 0])
        assert_becomes(lambda: "rr-sub-" in self.broker.ctl("topics", "describe", self.topic), False)

    def test_each_stream_has_the_messages_since_it_opened(self) -> None:
        self.create("realtime")
        publish(self.api, self.topic, ["missed"])
        responses = [self.get(), self.get("?from=latest")]
        texts = [f"a\n\nid: {number}" for number in range(300)]
        publish(self.api, self.topic, texts)
        for response in responses:
            received = list(islice(events(response), len(texts)))
            self.assertEqual(take(iter(received), len(texts)), texts)
            self.assertFalse(any("id" in event for event in received))
            response.close()
        self.assert_nothing_is_left()

    def test_eventsource_goes_on_after_a_restart(self) -> None:
        self.create("realtime", 2)
        received = map(json.loads, self.event_source().stdout)
        for text in ("before", "after"):
            assert_becomes(lambda: used(self.broker, "watchers"), [1])
            for index in range(2):
                publish(self.api, f"{self.topic}-part-{index}", [text])
                self.assertEqual(next(received), ["", text])
            self.broker.restart()

    def test_a_client_that_does_not_read_misses_messages(self) -> None:
        self.create("realtime")
        with closing(self.get()) as response:
            for _ in range(100):
                publish(self.api, self.topic, ["x" * 500_000])
            self.assertLess(sum(used(self.broker, "delivery_bytes", "response_bytes")), 20 << 20)
            publish(self.api, self.topic, ["newest"])
            # After a long stall, the stream ends with an error instead.
            texts = (json.loads(event["data"]).get("text", "newest") for event in events(response))
            self.assertLess(next(at for at, text in enumerate(texts) if text == "newest"), 100)
        self.assert_nothing_is_left()

    def test_a_start_position_is_refused(self) -> None:
        self.create("realtime")
        for response in (self.get("?from=earliest"), self.get("?from=3"), self.get(last_id="3")):
            self.assert_error(response, 409, "keeps no messages")
        self.assert_nothing_is_left()

    def test_a_stream_ends_with_its_topic(self) -> None:
        self.create("realtime")
        self.assert_ends_with_its_topic()


class Permissions(unittest.TestCase):
    def test_a_realtime_topic_needs_consume_and_a_denial_reveals_nothing(self) -> None:
        broker = self.enterContext(Broker(secured=True))
        broker.ctl("topics", "create", "ticks", "--intent", "realtime")
        broker.ctl("topics", "create", "orders", "--intent", "event_stream", "--partitions", "2")
        tokens = {name: broker.grant(name.lower(), name) for name in ("Consume", "ReadPayload", "Produce")}
        api = self.enterContext(Api(broker))

        def get(permission: str, topic: str, start: str = "latest") -> requests.Response:
            query = {"access_token": tokens[permission], "from": start}
            return self.enterContext(api.get(f"/topics/default/{topic}:events", params=query, stream=True))

        for permission, statuses in [("Consume", [200, 403]), ("ReadPayload", [403, 200])]:
            self.assertEqual([get(permission, topic).status_code for topic in ("ticks", "orders")], statuses)
        self.assertIn("Consume", get("ReadPayload", "ticks").text)
        for start in ("latest", "3"):
            denials = {get("Produce", topic, start).text.replace(topic, "T") for topic in ("ticks", "orders", "absent")}
            self.assertEqual(len(denials), 1, denials)


class Cluster(unittest.TestCase):
    def test_any_broker_follows_all_partitions(self) -> None:
        brokers = self.enterContext(Broker.cluster())
        apis = [self.enterContext(PatientApi(broker)) for broker in brokers]
        for intent in ("event_stream", "realtime"):
            topic = f"/default/{intent}"
            brokers[0].ctl_until_done("topics", "create", topic, "--intent", intent, "--partitions", "6", "--if-not-exists")
            responses = [self.enterContext(api.get(f"/topics{topic}:events", stream=True)) for api in apis]
            texts = [str(index) for index in range(6)]
            for text in texts:
                publish(apis[0], f"{topic}-part-{text}", [text])
            for response in responses:
                messages = (event for event in events(response) if event.get("event") != "position")
                self.assertEqual(sorted(take(messages, len(texts))), texts)
                response.close()
        for broker in brokers:
            assert_becomes(lambda broker=broker: used(broker, "watchers", "attached_consumers", "waiting_calls"), [0, 0, 0])
